//! Keyset pagination. The token contains the last entry's id, so concurrent changes neither skip an entry nor repeat one.

use tonic::Status;

/// Returns the page of `entries` that follows `token`, and the next page's token. An invalid token gives `ABORTED`, as
/// the CSI specification requires.
pub(super) fn page<T>(
    mut entries: Vec<T>,
    id: impl Fn(&T) -> &str,
    token: &str,
    entries_max: i32,
) -> Result<(Vec<T>, String), Status> {
    let entries_max = usize::try_from(entries_max)
        .map_err(|_| Status::invalid_argument(format!("invalid page size: {entries_max} entries")))?;
    entries.sort_by(|a, b| id(a).cmp(id(b)));
    let last = after(token)?;
    entries.retain(|entry| id(entry) > last);
    if entries_max == 0 || entries.len() <= entries_max {
        return Ok((entries, String::new()));
    }
    entries.truncate(entries_max);
    let next = entries.last().map(|entry| self::token(id(entry)));
    Ok((entries, next.unwrap_or_default()))
}

/// The prefix of every page token.
const MARK: &str = "after:";

/// The token of the page that follows the entry with the id `last`.
pub(super) fn token(last: &str) -> String {
    format!("{MARK}{last}")
}

/// The id of the entry after which a token's page begins. Empty for the first page.
pub(super) fn after(token: &str) -> Result<&str, Status> {
    if token.is_empty() {
        return Ok("");
    }
    let last = token.strip_prefix(MARK);
    last.ok_or_else(|| {
        Status::aborted(format!(
            "'{token}' is not a valid token for this list: restart the listing"
        ))
    })
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn page_of(entries: &[&'static str], token: &str, max: i32) -> Result<(Vec<&'static str>, String), Code> {
        page(entries.to_vec(), |entry| *entry, token, max).map_err(|status| status.code())
    }

    #[test]
    fn pages_show_everything_once_whatever_comes_and_goes() {
        let (first, token) = page_of(&["c", "a", "b"], "", 2).unwrap();
        assert_eq!(first, ["a", "b"]);
        // The last one that was shown is gone, and one before it has come.
        let (second, token) = page_of(&["c", "a", "aa", "d"], &token, 2).unwrap();
        assert_eq!((second, token.as_str()), (vec!["c", "d"], ""));
        assert_eq!(page_of(&["a"], "", 0), Ok((vec!["a"], String::new())));
        assert_eq!(page_of(&["a"], "nonsense", 0), Err(Code::Aborted));
        assert_eq!(page_of(&["a"], "", -1), Err(Code::InvalidArgument));
    }
}
