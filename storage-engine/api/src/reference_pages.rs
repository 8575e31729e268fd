//! Keeps the generated tables of the manual's reference pages current.

/// Fails if the reference page has another table than this one, after rewriting the page.
pub(crate) fn require_table(name: &str, table: &str) {
    let path = format!("{}/../../docs/reference/{name}", env!("CARGO_MANIFEST_DIR"));
    let page: String = std::fs::read_to_string(&path).unwrap();
    let (before, rest): (&str, &str) = page.split_once("cairn-api. -->\n").unwrap();
    let (found, behind): (&str, &str) = rest.split_once("<!-- Until here. -->").unwrap();
    if found != table {
        std::fs::write(
            path,
            format!("{before}cairn-api. -->\n{table}<!-- Until here. -->{behind}"),
        )
        .unwrap();
        panic!("docs/reference/{name} had another table: it is written now, to be committed");
    }
}
