//! Masks the values that differ between two runs of a command, and normalises column widths.

const MASK: &str = "*";
/// Table columns that depend on generated ids or the timing of background work.
const COLUMNS: [&str; 8] = [
    "CLUSTER",
    "FREE",
    "ID",
    "LEFT",
    "ORPHANED FOR",
    "REPLICA",
    "REQUESTS",
    "VOLUME ID",
];
/// Those of `kubectl`'s tables, which also depend on the release or the scheduler.
const KUBECTL_COLUMNS: [&str; 7] = ["AGE", "ALLOCATED", "CREATED", "USED", "USED BY", "VERIFIED", "VERSION"];
/// Prefixes of generated names and numbers, which consist of hexadecimal digits, dots and hyphens.
const PREFIXES: [&str; 16] = [
    "(id:",
    "(number ",
    "@asleep.",
    "@backup-",
    "@diverged-",
    "@nightly-n",
    "before-revert-",
    "Digest: ",
    "Engine node-",
    "cairn:data.",
    "epoch ",
    "from vault/data@",
    "generation ",
    "generation=",
    "nightly-",
    "revision db-",
];
/// UUIDs, dates and times of day. `x` is a hexadecimal digit.
const SHAPES: [&str; 3] = ["xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx", "xxxx-xx-xx", "xx:xx:xx"];
/// In a line with one of these phrases, every word with a digit is a measurement or a token.
const PHRASES: [&str; 4] = ["% full", "--token", "expires in", "hours metered"];

/// Returns one masked line for each line of an output.
pub(super) fn mask(lines: &[String]) -> Vec<String> {
    let mut header: Vec<&str> = Vec::new();
    let mut masked: Vec<String> = Vec::new();
    let mut kubectl_header: Option<&str> = None;
    for line in lines {
        if line.contains(" UTC 2") {
            // The output of `date`.
            masked.push(MASK.to_owned());
            continue;
        }
        let mut cells: Vec<&str> = line
            .split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty())
            .collect();
        if line
            .chars()
            .all(|letter| letter.is_ascii_uppercase() || " ,".contains(letter))
        {
            header.clone_from(&cells);
            kubectl_header = is_kubectl_header(line).then_some(line);
        } else if let Some(row) = kubectl_header.and_then(|titles| kubectl_row(titles, &header, line)) {
            cells = row;
        } else if cells.len() == header.len() {
            mask_columns(&header, &mut cells);
        }
        masked.push(mask_ages(&mask_ids(&mask_figures(&cells.join(" ")))));
    }
    masked
}

/// `kubectl` separates columns by three spaces or more, and `cairn` by two.
fn is_kubectl_header(line: &str) -> bool {
    line.starts_with("NAME   ") && line.split("   ").all(|title| !title.trim().contains("  "))
}

/// The masked cells of a row. They start below their titles, and may be empty. `None` for a line such as `...`.
fn kubectl_row<'a>(titles: &str, header: &[&str], line: &'a str) -> Option<Vec<&'a str>> {
    let is_start = |at: &usize| titles[..*at].ends_with("   ") && !titles[*at..].starts_with(' ');
    let starts: Vec<usize> = Vec::from_iter([0].into_iter().chain((1..titles.len()).filter(is_start)));
    let ends = starts[1..].iter().copied().chain([line.len()]);
    let cell = |((start, end), title): ((&usize, usize), &&str)| {
        let text: &str = line.get(*start..end)?.trim();
        Some(if KUBECTL_COLUMNS.contains(title) && !text.is_empty() {
            MASK
        } else {
            text
        })
    };
    starts.iter().zip(ends).zip(header).map(cell).collect()
}

fn mask_columns(header: &[&str], cells: &mut [&str]) {
    // No election decides the leader of a single replica.
    let is_single: bool = header.iter().zip(&*cells).any(|pair| pair == (&"REPLICAS", &"1"));
    // A disk's used space includes metadata, and varies with its free space. A tenant's does not.
    let is_disk: bool = header.contains(&"FREE");
    for (title, cell) in header.iter().zip(cells) {
        let is_volatile: bool = match *title {
            "LEADER" => !is_single,
            "USED" => is_disk,
            _ => COLUMNS.contains(title),
        };
        if is_volatile {
            *cell = MASK;
        }
    }
}

fn mask_figures(line: &str) -> String {
    if !PHRASES.iter().any(|phrase| line.contains(phrase)) {
        return line.to_owned();
    }
    let has_digit = |word: &str| word.bytes().any(|byte| byte.is_ascii_digit());
    let words: Vec<&str> = line
        .split(' ')
        .map(|word| if has_digit(word) { MASK } else { word })
        .collect();
    words.join(" ")
}

fn mask_ids(mut rest: &str) -> String {
    let mut masked: String = String::new();
    while let Some(first) = rest.chars().next() {
        if let Some(shape) = SHAPES.iter().find(|shape| starts_with_shape(rest, shape)) {
            masked.push_str(MASK);
            rest = &rest[shape.len()..];
        } else if first.is_ascii_hexdigit() && PREFIXES.iter().any(|prefix| masked.ends_with(prefix)) {
            masked.push_str(MASK);
            rest = rest.trim_start_matches(|letter: char| letter.is_ascii_hexdigit() || ".-".contains(letter));
        } else {
            masked.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    masked
}

fn starts_with_shape(text: &str, shape: &str) -> bool {
    let fits = |(real, wanted): (u8, u8)| {
        if wanted == b'x' {
            real.is_ascii_hexdigit()
        } else {
            real == wanted
        }
    };
    text.len() >= shape.len() && text.bytes().zip(shape.bytes()).all(fits)
}

/// Masks elapsed times, as in `3s old`, `2m ago` and `for 10s:`. Configured durations are kept.
fn mask_ages(line: &str) -> String {
    let line: String = line.replace(" old (overdue)", " old");
    let mut words: Vec<&str> = line.split(' ').collect();
    for next in 1..words.len() {
        let word: &str = words[next - 1];
        let number: Option<&str> = word.trim_end_matches(':').strip_suffix(['s', 'm']);
        let is_elapsed: bool = word.ends_with(':') || ["old", "old.", "ago"].contains(&words[next]);
        if is_elapsed && number.is_some_and(|number| number.parse::<u64>().is_ok()) {
            words[next - 1] = MASK;
        }
    }
    words.join(" ")
}

#[test]
fn only_volatile_values_are_masked() {
    let masked = |text: &str| -> Vec<String> { mask(&text.lines().map(str::to_owned).collect::<Vec<String>>()) };
    for (left, right, is_equal) in [
        ("2026-12-31T19:48:09Z, 3s old", "2027-01-01T00:00:00Z,  2m old", true),
        ("data (number 7)", "data (number 12)", true),
        ("data (number 7)", "wal (number 7)", false),
        ("REPLICAS  LEADER\n3  a", "REPLICAS  LEADER\n3  b", true),
        ("REPLICAS  LEADER\n1  a", "REPLICAS  LEADER\n1  b", false),
        ("every 60s or so", "every 30s or so", false),
        ("2 MiB", "3 MiB", false),
        (
            "NAME   POOL   AGE\ndata          9s",
            "NAME   POOL   AGE\ndata          2m3s",
            true,
        ),
        (
            "NAME   POOL   AGE\ndata          9s",
            "NAME   POOL   AGE\ndata   hdd    9s",
            false,
        ),
        ("USED  FREE\n2 MiB  8 MiB", "USED  FREE\n3 MiB  7 MiB", true),
        ("USED  LIMIT\n2 MiB  8 MiB", "USED  LIMIT\n3 MiB  8 MiB", false),
        ("node a is 91 % full", "node a is 92 % full", true),
        ("node a is 92 % full", "node b is 92 % full", false),
    ] {
        assert_eq!(masked(left) == masked(right), is_equal, "{left}");
    }
}
