//! Parses responses, and turns errors into messages for users.

use bytes::Bytes;
use cairn_backup_core::{Error, Result};
use hyper::HeaderMap;
use jiff::Timestamp;
use roxmltree::{Document, Node};

use super::settings::Bucket;

/// The largest tolerated clock skew against the store. An object lock is irrevocable, so its date must be right.
const SKEW_MAX_S: u64 = 600;

pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

pub(super) fn child<'a, 'input>(node: Node<'a, 'input>, name: &str) -> Option<Node<'a, 'input>> {
    node.children().find(|child| child.has_tag_name(name))
}

/// The text of an XML node's child element with this name.
pub(super) fn text<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    child(node, name)?.text()
}

/// Parses a timestamp in the format of S3 (RFC 3339), or of HTTP and Azure (RFC 2822).
pub(super) fn unix_s(time: &str) -> Option<u64> {
    time.parse::<Timestamp>()
        .or_else(|_| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(time))
        .ok()?
        .as_second()
        .try_into()
        .ok()
}

/// Makes a remote service's text safe for a message: one line, no control characters, at most 300 characters.
pub(super) fn one_line(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    words
        .join(" ")
        .chars()
        .filter(|character| !character.is_control())
        .take(300)
        .collect()
}

impl Reply {
    pub(super) fn document(&self) -> Option<Document<'_>> {
        Document::parse(str::from_utf8(&self.body).ok()?).ok()
    }

    /// The text of a top-level element of the XML body, or an empty string.
    pub(super) fn field(&self, name: &str) -> String {
        self.document()
            .and_then(|document| text(document.root_element(), name).map(str::to_owned))
            .unwrap_or_default()
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The store's error code. Azure also sends it in a header, which is all that a response to HEAD has.
    pub(super) fn code(&self) -> String {
        self.header("x-ms-error-code")
            .map_or_else(|| self.field("Code"), str::to_owned)
    }

    pub(super) const fn is_ok(&self) -> bool {
        self.status / 100 == 2
    }

    /// Whether the object does not exist. A 404 from a proxy, or about the bucket, does not prove that.
    pub(super) fn is_absent(&self) -> bool {
        self.status == 404 && ["NoSuchKey", "NoSuchVersion", "BlobNotFound"].contains(&self.code().as_str())
    }

    /// Whether a creation is refused because the object exists.
    pub(super) fn is_taken(&self) -> bool {
        self.status == 412 || self.status == 409 && self.code() == "BlobAlreadyExists"
    }

    pub(super) fn is_archived(&self) -> bool {
        !self.is_ok() && ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"].contains(&self.code().as_str())
    }

    /// Whether the store reports that the request's body did not match its checksums.
    pub(super) fn is_mismatch(&self) -> bool {
        let codes: [&str; 5] = [
            "BadDigest",
            "InvalidDigest",
            "Md5Mismatch",
            "XAmzContentChecksumMismatch",
            "XAmzContentSHA256Mismatch",
        ];
        // Azure's emulator has no error code for a mismatch.
        self.status == 400 && (codes.contains(&self.code().as_str()) || self.field("Message").contains("contentMD5"))
    }

    /// Whether the store gives a retention or a legal hold as the reason for its refusal.
    pub(super) fn blames_lock(&self) -> bool {
        let words: String = self.words().to_lowercase();
        [
            "object lock",
            "objectlocked",
            "worm protected",
            "retentionpolicynotmet",
            "objectunderactivehold",
            "blobimmutabledueto",
        ]
        .iter()
        .any(|sign| words.contains(sign))
    }

    /// Whether the same request may succeed later.
    pub(super) fn is_transient(&self) -> bool {
        match self.status {
            400 | 409 => [
                "RequestTimeout",
                "IncompleteBody",
                "ConditionalRequestConflict",
                "OperationAborted",
            ]
            .contains(&self.code().as_str()),
            status => matches!(status, 408 | 429 | 500 | 502..=504),
        }
    }

    pub(super) fn words(&self) -> String {
        one_line(&format!("{} {} {}", self.status, self.code(), self.field("Message")))
    }

    pub(super) fn check_clock(&self, bucket: &Bucket) -> Result<()> {
        let theirs: Option<Timestamp> = self
            .header("date")
            .and_then(|date| jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok());
        let ours = Timestamp::now();
        match theirs.filter(|theirs| theirs.as_second().abs_diff(ours.as_second()) > SKEW_MAX_S) {
            Some(theirs) => Err(Error::Failed(format!(
                "the clock here says {ours:.0}, and that of the store at {bucket} {theirs}: set the one that is wrong (NTP)"
            ))),
            None => Ok(()),
        }
    }

    /// Returns a successful reply, and turns any other into an error with a remedy. `doing` names the operation.
    pub(super) fn accepted(self, bucket: &Bucket, doing: &str) -> Result<Self> {
        const RENEWAL: &str = "to `cairn backup target add`, or in the BackupTarget's Secret";
        if self.is_ok() {
            return Ok(self);
        }
        self.check_clock(bucket)?;
        let remedy: String = match (self.code().as_str(), self.header("x-amz-bucket-region")) {
            ("AuthenticationFailed" | "InvalidAuthenticationInfo" | "AuthenticationRequired" | "NoAuthenticationInformation", _) => format!("the credentials are wrong or have expired: give others as {} {RENEWAL}", bucket.provider.variables()),
            ("ContainerNotFound", _) => "make the container first".to_owned(),
            ("AuthorizationFailure" | "AuthorizationPermissionMismatch", _) => "see that the credentials are right and have that right, and that the account's firewall admits this machine".to_owned(),
            ("ExpiredToken" | "InvalidToken" | "TokenRefreshRequired", _) => format!("the credentials have expired: give new ones as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN {RENEWAL}"),
            ("InvalidAccessKeyId" | "XAdminUserNotFound" | "SignatureDoesNotMatch", _) => format!("the credentials are wrong or were withdrawn: give others as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY {RENEWAL}"),
            ("NoSuchBucket", _) => "make the bucket first".to_owned(),
            ("RequestTimeTooSkewed", _) => "set the clock that is wrong (NTP)".to_owned(),
            (_, Some(region)) if region != bucket.region => format!("give the target the region {region}"),
            ("PermanentRedirect" | "AuthorizationQueryParametersError" | "AuthorizationHeaderMalformed", _) => format!("give the target the bucket's region instead of {}", bucket.region),
            ("AccessDenied", _) => "give the credentials that right".to_owned(),
            _ if self.status == 507 => "the store is full: free up space, or delete backups".to_owned(),
            _ if self.status / 100 == 3 => format!("it redirects to {}: give the target that address", self.header("location").and_then(|place| place.split('?').next()).unwrap_or("another place")),
            _ if self.status == 407 => "the proxy wants a password: write it as http://USER:PASSWORD@HOST:PORT in HTTP_PROXY".to_owned(),
            ("", _) => format!("see that the URL is that of {}", bucket.provider.api()),
            _ => "see the store's log".to_owned(),
        };
        Err(Error::Failed(format!(
            "the store at {bucket} refuses to {doing} ({}): {remedy}",
            self.words()
        )))
    }
}
