//! The CLI's errors and exit codes. An error has one line for what happened, and one for the remedy.

pub use cairn_client::{Failure as CliError, Kind, exit_code, report};

#[cfg(not(target_os = "linux"))]
pub(crate) fn needs_linux() -> CliError {
    CliError::new(
        Kind::Usage,
        "this command works on the machine where it runs, and needs Linux",
        "run it on a node",
    )
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn each_code_has_its_exit_code() {
        for (code, exit) in [
            (Code::InvalidArgument, 2),
            (Code::OutOfRange, 2),
            (Code::NotFound, 3),
            (Code::AlreadyExists, 4),
            (Code::Aborted, 4),
            (Code::Unavailable, 5),
            (Code::DeadlineExceeded, 5),
            (Code::Cancelled, 5),
            (Code::FailedPrecondition, 1),
            (Code::Internal, 1),
            (Code::ResourceExhausted, 1),
            (Code::Unimplemented, 1),
        ] {
            assert_eq!(exit_code(Kind::of_code(code)), exit, "{code:?}");
        }
    }

    #[test]
    fn a_report_is_one_line_of_what_and_one_of_what_to_do() {
        let error = CliError::new(
            Kind::Refused,
            "the volume 'v' is attached to a",
            "detach it, or add --force",
        );
        assert_eq!(
            report(&error),
            "error: the volume 'v' is attached to a\n  try: detach it, or add --force"
        );
        assert_eq!(report(&CliError::failed("it broke", "")), "error: it broke");
    }
}
