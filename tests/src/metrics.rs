//! An engine's `/metrics`, read as a Prometheus server would.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use ureq::Body;
use ureq::http::Response;

use crate::http;

/// One page of metrics.
#[derive(Debug, Clone)]
pub struct Page {
    /// The samples: name, labels as written, value.
    pub samples: Vec<(String, String, f64)>,
}

impl Page {
    /// Fetches the page from the metrics port.
    pub fn fetch(address: SocketAddr) -> Result<Self> {
        let (code, body) = get(address, "/metrics")?;
        if code != 200 {
            bail!("/metrics answered {code}");
        }
        Ok(Self::parse(&body))
    }

    /// Parses the text form; comments and lines without a value are left out.
    pub fn parse(text: &str) -> Self {
        let samples = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(sample)
            .collect();
        Self { samples }
    }

    /// The sum over all labels of the metric called `name`; `None` if there is none.
    pub fn sum(&self, name: &str) -> Option<f64> {
        self.sum_with(name, "")
    }

    /// As [`Self::sum`], over those whose labels contain `label`.
    pub fn sum_with(&self, name: &str, label: &str) -> Option<f64> {
        let mut found = self
            .samples
            .iter()
            .filter(|sample| sample.0 == name && sample.1.contains(label))
            .map(|sample| sample.2)
            .peekable();
        found.peek()?;
        Some(found.sum())
    }
}

fn sample(line: &str) -> Option<(String, String, f64)> {
    let (key, value) = line.rsplit_once(' ')?;
    let value = value.parse().ok()?;
    let (name, labels) = match key.split_once('{') {
        Some((name, labels)) => (name, labels.trim_end_matches('}')),
        None => (key, ""),
    };
    Some((name.to_owned(), labels.to_owned(), value))
}

/// How long an engine may take to accept a connection, and to answer.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A plain HTTP GET: the status code and the body.
pub fn get(address: SocketAddr, path: &str) -> Result<(u16, String)> {
    let mut response: Response<Body> = http::agent(Some(TIMEOUT))
        .get(format!("http://{address}{path}"))
        .call()
        .with_context(|| address.to_string())?;
    Ok((response.status().as_u16(), http::text(response.body_mut())?))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::thread;

    use super::*;

    #[test]
    fn sums_over_labels_and_skips_comments() {
        let page = Page::parse("# HELP x y\nx_total{disk=\"1\"} 3\nx_total{disk=\"2\"} 4\ny 1.5\n# EOF\n");
        assert_eq!(page.sum("x_total"), Some(7.0));
        assert_eq!(page.sum("y"), Some(1.5));
        assert_eq!(page.sum("z"), None);
    }

    #[test]
    fn errors_and_redirects_are_returned_as_they_came() {
        for code in [200_u16, 303, 503] {
            let listener: TcpListener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address: SocketAddr = listener.local_addr().unwrap();
            thread::spawn(move || {
                let mut stream: TcpStream = listener.accept().unwrap().0;
                BufReader::new(&stream)
                    .lines()
                    .map_while(Result::ok)
                    .find(String::is_empty);
                write!(
                    stream,
                    "HTTP/1.1 {code} X\r\nLocation: /next\r\nContent-Length: 3\r\n\r\nwhy"
                )
                .unwrap();
            });
            assert_eq!(get(address, "/").unwrap(), (code, "why".to_owned()));
        }
    }
}
