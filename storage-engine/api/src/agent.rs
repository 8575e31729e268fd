//! The user on whose behalf a client claims to call, carried in the user agent. Engines write it to the audit log but never trust it.

const START: &str = "cairn-for/";
/// The most characters of a user's name that are kept.
const LENGTH_MAX: usize = 128;

/// The user agent that names a user. Characters that a header cannot contain become `_`.
pub fn for_user(user: &str) -> String {
    let fit = |letter: char| if letter.is_ascii_graphic() { letter } else { '_' };
    START.chars().chain(user.chars().take(LENGTH_MAX).map(fit)).collect()
}

/// The user that a user agent names.
pub fn user(agent: &str) -> Option<&str> {
    let user: &str = agent.strip_prefix(START)?.split(' ').next()?;
    Some(user.get(..LENGTH_MAX).unwrap_or(user))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_fits_a_header() {
        assert_eq!(
            user(&format!("{} tonic/1", for_user("oidc:Zo\u{eb} B\n"))),
            Some("oidc:Zo__B_")
        );
        assert_eq!(user("tonic/1"), None);
    }
}
