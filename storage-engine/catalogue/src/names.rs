//! Valid names of nodes and pools.

/// The pool of disks and volumes for which none is named.
pub const DEFAULT_POOL: &str = "default";
/// The longest name of an object of Kubernetes, and of a host.
const NAME_BYTES_MAX: usize = 253;
/// The longest part between two dots: a DNS label.
const LABEL_BYTES_MAX: usize = 63;
/// The rule of [`is_node_name`], for error messages.
pub const NODE_RULE: &str =
    "a node's name is 1 to 253 of a-z, 0-9, '-' and '.', with at most 63 between two dots, as Kubernetes has them";
/// The rule of [`is_pool_name`], for error messages.
pub const POOL_RULE: &str =
    "a pool's name is 1 to 253 of a-z, 0-9, '-' and '.', with at most 63 between two dots, as Kubernetes has them";

/// The rule of [`is_domain_name`], for error messages.
pub const DOMAIN_RULE: &str =
    "a zone or a rack is called by at most 63 of A-Z, a-z, 0-9, '-', '_' and '.', as labels of Kubernetes are";

/// Whether `name` can be that of a zone or a rack; the empty one stands for none.
pub fn is_domain_name(name: &str) -> bool {
    name.len() <= LABEL_BYTES_MAX
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

pub(crate) fn is_label(label: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=LABEL_BYTES_MAX).contains(&label.len()) && label.bytes().all(is_inner)
}

/// A DNS-1123 subdomain: labels that neither begin nor end with a hyphen.
fn is_subdomain(name: &str) -> bool {
    let is_proper = |label: &str| is_label(label) && !label.starts_with('-') && !label.ends_with('-');
    name.len() <= NAME_BYTES_MAX && name.split('.').all(is_proper)
}

/// Whether `name` is a valid node name: a Kubernetes node name, or one label with hyphens anywhere.
pub fn is_node_name(name: &str) -> bool {
    is_label(name) || is_subdomain(name)
}

/// Whether `name` can be a pool's name.
pub fn is_pool_name(name: &str) -> bool {
    is_subdomain(name)
}

/// `pool`, or the default pool if it is empty.
pub fn pool_or_default(pool: String) -> String {
    if pool.is_empty() { DEFAULT_POOL.to_owned() } else { pool }
}

/// The first few names for a message, and how many more there are.
pub fn some_of(names: &[&str]) -> String {
    const NAMED_MAX: usize = 10;
    match names.split_at_checked(NAMED_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_those_of_kubernetes_and_of_earlier_versions() {
        let long = "a".repeat(63);
        for name in [
            "a",
            "ip-10-0-1-7.eu-west-1.compute.internal",
            "7",
            &long,
            &format!("{long}.b"),
        ] {
            assert!(is_node_name(name) && is_pool_name(name), "{name}");
        }
        assert!(is_node_name("-a-") && !is_pool_name("-a-"));
        let labels = [long.as_str(); 4].join(".");
        for name in ["", ".", "a.", "a..b", "A", "a_b", "a.-b", &format!("{long}a"), &labels] {
            assert!(!is_node_name(name) && !is_pool_name(name), "{name}");
        }
    }
}
