//! A bucket's location.

use cairn_backup_core::{Error, Result};
use serde::{Deserialize, Serialize};
use url::Url;

use super::partitions::{aws_domain, is_aws};
use super::provider::Provider;

const GOOGLE: &str = "https://storage.googleapis.com";

/// A bucket, or a folder in one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bucket {
    /// The bucket's URL, with a trailing slash.
    pub(super) url: String,
    /// The repository's key prefix: empty, or with a trailing slash.
    pub(super) prefix: String,
    /// The S3 region; empty for other providers.
    pub(super) region: String,
    #[serde(default, skip_serializing_if = "Provider::is_s3")]
    pub(super) provider: Provider,
}

impl Bucket {
    /// The API that the bucket uses.
    pub const fn provider(&self) -> Provider {
        self.provider
    }

    /// Azure's storage account: the first label of the host, or else, as in its emulator, the first part of the path.
    pub(super) fn account(&self) -> &str {
        let mut parts = self.url.split('/').skip(2);
        match parts.next().and_then(|host| host.split_once('.')) {
            Some((account, domain)) if names_account(domain) => account,
            _ => parts.next().unwrap_or_default(),
        }
    }

    /// Parses `https://HOST/BUCKET/PREFIX`, `gs://BUCKET/PREFIX`, or `s3://BUCKET/PREFIX` at `endpoint` or at AWS.
    pub fn parse(provider: Provider, text: &str, region: &str, endpoint: Option<&str>) -> Result<Self> {
        let refuse = |why: &str| {
            Error::Invalid(format!(
                "'{}' is not a bucket URL: {why}; write {}",
                text.escape_debug(),
                provider.forms()
            ))
        };
        if text.contains(['@', '?', '#']) {
            // The message does not quote the URL, which may contain a secret.
            return Err(Error::Invalid(format!(
                "the URL of a bucket has no '@', '?' or '#': give credentials as {}",
                provider.variables()
            )));
        }
        let aws: String = aws_endpoint(region);
        let whole: String = match (provider, text.split_once("://")) {
            (Provider::S3, Some((scheme, rest))) if scheme.eq_ignore_ascii_case("s3") => {
                format!("{}/{rest}", endpoint.unwrap_or(&aws).trim_end_matches('/'))
            }
            (Provider::Google, Some((scheme, rest))) if scheme.eq_ignore_ascii_case("gs") => format!("{GOOGLE}/{rest}"),
            _ => text.to_owned(),
        };
        let url: Url = Url::parse(&whole)
            .ok()
            .filter(|url| ["http", "https"].contains(&url.scheme()))
            .ok_or_else(|| refuse("it has no such scheme and host"))?;
        if !url
            .path()
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"/-._".contains(&byte))
        {
            return Err(refuse("bucket and prefix consist of letters, digits, '-', '_' and '.'"));
        }
        let mut parts = url
            .path()
            .split('/')
            .filter(|part| !part.is_empty())
            .map(|part| format!("{part}/"));
        let host: &str = url.host_str().unwrap_or_default();
        // PrivateLink's host names begin with the literal word "bucket", not with a bucket's name.
        let is_in_host: bool = is_aws(host) && host.contains(".s3.") && !host.starts_with("bucket.vpce-");
        let depth: usize = match provider {
            Provider::S3 if is_in_host => 0,
            Provider::Azure if !host.split_once('.').is_some_and(|(_, domain)| names_account(domain)) => 2,
            _ => 1,
        };
        let bucket: Option<String> = (0..depth).map(|_| parts.next()).collect();
        let bucket: String = bucket.ok_or_else(|| refuse("it names none"))?;
        Ok(Self {
            url: format!("{}/{bucket}", url.origin().ascii_serialization()),
            prefix: parts.collect(),
            region: if provider.is_s3() { region } else { "" }.to_owned(),
            provider,
        })
    }

    /// Parses `text` with this bucket's region and endpoint as defaults. `None` unless it names this same bucket.
    pub fn parse_again(
        &self,
        provider: Provider,
        text: &str,
        region: Option<&str>,
        endpoint: Option<&str>,
    ) -> Option<Self> {
        let origin: String = Url::parse(&self.url).ok()?.origin().ascii_serialization();
        // The usual endpoint at AWS follows from the region.
        let own: Option<&str> = (origin != aws_endpoint(&self.region)).then_some(origin.as_str());
        Self::parse(provider, text, region.unwrap_or(&self.region), endpoint.or(own))
            .ok()
            .filter(|new| new.provider == self.provider && new.to_string() == self.to_string())
    }
}

fn aws_endpoint(region: &str) -> String {
    format!("https://s3.{region}.{}", aws_domain(region))
}

/// Whether the hosts in a domain are storage accounts, as in `blob.core.windows.net` and `privatelink.blob.core.windows.net`.
fn names_account(domain: &str) -> bool {
    domain.split('.').any(|label| label == "blob")
}

impl std::fmt::Display for Bucket {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(format!("{}{}", self.url, self.prefix).trim_end_matches('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_account_is_in_the_host_or_before_the_container() {
        for text in [
            "https://a.blob.core.windows.net/c/x",
            "http://127.0.0.1:10000/a/c/x",
            "http://azurite/a/c/x",
        ] {
            let bucket = Bucket::parse(Provider::Azure, text, "r", None).unwrap();
            assert_eq!((bucket.account(), bucket.prefix.as_str()), ("a", "x/"), "{text}");
        }
        assert_eq!(Provider::of("https://a.blob.core.windows.net/c"), Provider::Azure);
        assert_eq!(Provider::of("https://a.blob.core.windows.net.example/c"), Provider::S3);
        assert!(Bucket::parse(Provider::Azure, "http://azurite/a", "r", None).is_err());
    }

    #[test]
    fn a_bucket_is_in_the_partition_of_its_region() {
        for (region, domain) in [
            ("cn-north-1", "amazonaws.com.cn"),
            ("eusc-de-east-1", "amazonaws.eu"),
            ("us-isob-east-1", "sc2s.sgov.gov"),
            ("us-gov-west-1", "amazonaws.com"),
        ] {
            let parse = |text: &str| Bucket::parse(Provider::S3, text, region, None).unwrap();
            assert_eq!(parse("s3://b/x").url, format!("https://s3.{region}.{domain}/b/"));
            assert_eq!(parse(&format!("https://b.s3.{region}.{domain}/x")).prefix, "x/");
        }
    }

    #[test]
    fn a_bucket_that_is_named_again_keeps_its_region_and_endpoint() {
        for endpoint in [None, Some("http://store.example:9000")] {
            let saved = Bucket::parse(Provider::S3, "s3://b/x", "eu-central-1", endpoint).unwrap();
            let again = |text: &str, region: Option<&str>| saved.parse_again(Provider::S3, text, region, None);
            assert_eq!(again("s3://b/x", None).as_ref(), Some(&saved));
            assert_eq!(again(&saved.to_string(), None).as_ref(), Some(&saved));
            assert_eq!(again(&saved.to_string(), Some("r")).unwrap().region, "r");
            assert_eq!(again("s3://b/x", Some("r")).is_some(), endpoint.is_some());
            assert_eq!(again("s3://b/y", None), None);
        }
    }

    #[test]
    fn urls_are_read_as_people_write_them() {
        let check = |text: &str, endpoint: Option<&str>, url: &str, prefix: &str| {
            let bucket = Bucket::parse(Provider::of(text), text, "r", endpoint).unwrap();
            assert_eq!((bucket.url.as_str(), bucket.prefix.as_str()), (url, prefix));
        };
        let endpoint = Some("http://store.example/");
        check("http://[::1]:7070/b", None, "http://[::1]:7070/b/", "");
        check(
            "HTTPS://Store.example/b//x/y/",
            None,
            "https://store.example/b/",
            "x/y/",
        );
        check("s3://b/x", None, "https://s3.r.amazonaws.com/b/", "x/");
        check("S3://b", endpoint, "http://store.example/b/", "");
        check("GS://b/x", endpoint, "https://storage.googleapis.com/b/", "x/");
        for url in [
            "https://b.s3.r.amazonaws.com/",
            "https://bucket.vpce-1.s3.r.vpce.amazonaws.com/b/",
            "https://a.blob.core.windows.net/c/",
        ] {
            check(&format!("{url}x"), None, url, "x/");
        }
        for text in ["b", "ftp://h/b", "http://h", "http://h/b/a b", "http://me:hidden@h/b"] {
            assert!(
                !Bucket::parse(Provider::S3, text, "r", None)
                    .unwrap_err()
                    .to_string()
                    .contains("hidden")
            );
        }
    }
}
