//! Where every program's log goes: to standard error, one line for each event, whatever text the event quotes.

use std::io::{self, Write};

/// A writer for `tracing_subscriber`, which passes each event in one piece.
pub fn log_writer() -> impl Write {
    OneLine(io::stderr())
}

struct OneLine<W>(W);

impl<W: Write> Write for OneLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let line: String = text.replace('\n', "\\n").replace(char::is_control, "\u{fffd}") + "\n";
        self.0.write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_forges_no_line_and_commands_no_terminal() {
        let mut log = OneLine(Vec::new());
        log.write_all("path=a\u{1b}[2J\r\nINFO forged\u{9b}\n".as_bytes())
            .unwrap();
        assert_eq!(
            String::from_utf8(log.0).unwrap(),
            "path=a\u{fffd}[2J\u{fffd}\\nINFO forged\u{fffd}\n"
        );
    }
}
