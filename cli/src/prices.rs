//! The price list of `cairn usage`: a CSV file, in the encodings, separators and number formats that spreadsheets save.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::Path;

use csv::{Position, ReaderBuilder, StringRecord, Trim};
use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};

use crate::error::{CliError, Kind};

/// The resources that a price list can name.
pub(crate) const RESOURCES: [&str; 6] = [
    "provisioned",
    "stored",
    "snapshots",
    "backups",
    "requests",
    "transferred",
];
const SYMBOLS: &str = "$€£¥₹₩₽₺₪";
const BYTES_MAX: u64 = 1 << 20;
const REMEDY: &str = "save it as CSV in UTF-8, with the columns resource, price and, optionally, pool";
const NO_TABLE: &str = "it needs a row that has the titles resource and price once each, and prices below it. \
    A workbook (xlsx, xls or ods), UTF-32, and UTF-16 without a byte order mark cannot be read";

/// Prices by resource and pool. The empty pool name stands for all other pools.
#[derive(PartialEq, Debug)]
pub(crate) struct Prices(BTreeMap<(&'static str, String), f64>);

fn refusal(path: &Path, what: impl std::fmt::Display) -> CliError {
    CliError::new(Kind::Usage, format!("price list {}: {what}", path.display()), REMEDY)
}

pub(crate) fn open(path: &Path) -> Result<File, CliError> {
    File::open(path).map_err(|error| refusal(path, error))
}

/// Decodes UTF-8, or else Windows-1252; a byte order mark overrides both. Lossy UTF-8 would not do: `€`, `£`, `¢`, a
/// dash and the no-break space between thousands would all look the same.
fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let encoding: &'static Encoding = str::from_utf8(bytes).map_or(WINDOWS_1252, |_| UTF_8);
    encoding.decode(bytes).0
}

/// Parses a price into its number and its currency symbol or code.
fn amount(cell: &str, separator: u8) -> Result<(f64, String), &'static str> {
    let text: String = cell.replace(|letter: char| letter.is_whitespace() || "'’".contains(letter), "");
    let number: &str = text.trim_matches(|letter: char| letter.is_alphabetic() || SYMBOLS.contains(letter));
    let unit: String = text.replace(number, "");
    let code: String = unit.replace(|letter: char| SYMBOLS.contains(letter), "");
    // Accepts currencies such as EUR, $ or US$, but no scale such as "k" or "ct".
    let is_code: bool = code.bytes().all(|letter| letter.is_ascii_uppercase())
        && (matches!(code.len(), 0 | 3) || text.starts_with(&format!("{code}$")));
    if !is_code && !["kr", "zł", "Kč", "Ft"].contains(&unit.as_str()) {
        return Err("is not a price: write a number such as 0.08, with at most a currency's symbol or code");
    }
    let (whole, fraction): (&str, &str) = number.rsplit_once(['.', ',']).unwrap_or((number, ""));
    let point: char = number[whole.len()..].chars().next().unwrap_or('.');
    // Semicolons go with decimal commas, and commas with decimal points.
    let is_usual: bool = matches!((separator, point), (b';', ',') | (b',', '.'));
    if !is_usual && fraction.len() == 3 && whole.parse::<u32>().is_ok_and(|whole| (1..1000).contains(&whole)) {
        return Err(
            "may have a thousands separator or decimals: write it without the former, or with four of the latter",
        );
    }
    let is_grouped: bool = !whole.contains(point) && whole.split(['.', ',']).skip(1).all(|group| group.len() == 3);
    let plain: String = if fraction.is_empty() {
        whole.to_owned()
    } else {
        format!("{}.{fraction}", whole.replace(['.', ','], ""))
    };
    let value: Option<f64> = plain
        .parse()
        .ok()
        .filter(|value| is_grouped && (0.0..1e12).contains(value));
    Ok((value.ok_or("is not a price: write a number such as 0.08")?, unit))
}

/// Whether a row is a `#` comment. A row-number column with the title `#` and cells like `#1` does not make it one.
fn is_comment(row: &StringRecord) -> bool {
    let is_key = |cell: &str| {
        RESOURCES
            .iter()
            .chain(&["resource"])
            .any(|own| own.eq_ignore_ascii_case(cell))
    };
    let is_number: bool = row[0].bytes().skip(1).all(|byte| byte.is_ascii_digit());
    row.as_slice().starts_with('#') && !(is_number && row.iter().any(is_key))
}

/// Whether the rest of the price column's title names only a currency, or the default unit of GiB-months.
fn has_usual_unit(title: &str) -> bool {
    const WORDS: [&str; 12] = [
        "per", "in", "a", "and", "gib", "month", "mo", "unit", "net", "gross", "euro", "dollars",
    ];
    let is_currency = |word: &str| {
        word == "US"
            || !word.ends_with("IB")
                && word != "DAY"
                && word.chars().all(char::is_alphabetic)
                && amount(&format!("1{word}"), b',').is_ok()
    };
    title
        .split(|letter: char| !letter.is_alphanumeric() && letter != '¢')
        .skip(1)
        .all(|word| WORDS.contains(&word.to_lowercase().as_str()) || is_currency(word))
}

/// The rows from the header on.
fn rows(text: &str, separator: u8) -> Vec<StringRecord> {
    ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .trim(Trim::All)
        .from_reader(text.as_bytes())
        .into_records()
        .flatten()
        .filter(|row| !row.as_slice().is_empty() && !is_comment(row))
        .skip_while(|row| column(row, "resource").and(column(row, "price")).is_none())
        .collect()
}

/// The line on which a row begins. The CSV reader's line number counts only line feeds, and omits the empty lines just
/// before the row.
fn line(text: &str, row: &StringRecord) -> usize {
    let start: usize = row.position().map_or(0, Position::byte).try_into().unwrap_or_default();
    let before: &str = &text[..text.len() - text[start..].trim_start_matches(['\r', '\n']).len()];
    1 + before.matches(['\r', '\n']).count() - before.matches("\r\n").count()
}

/// The index of the only column whose title begins with the word `name`, as in "Price (EUR)".
fn column(header: &StringRecord, name: &str) -> Option<usize> {
    let is_meant = |title: &str| {
        title
            .split([' ', '('])
            .next()
            .is_some_and(|word| word.eq_ignore_ascii_case(name))
    };
    let found: Vec<usize> = (0..header.len()).filter(|place| is_meant(&header[*place])).collect();
    (found.len() == 1).then(|| found[0])
}

/// Refuses titles that could be misread.
fn check_titles(header: &StringRecord) -> Result<(), String> {
    if column(header, "pool").is_none()
        && let Some(title) = header.iter().find(|title| title.to_lowercase().contains("pool"))
    {
        return Err(format!(
            "'{title:.60}' may mean the pool: let exactly one title begin with that word"
        ));
    }
    match column(header, "price").map(|place| &header[place]) {
        Some(title) if !has_usual_unit(title) => Err(format!(
            "'{title:.60}' may mean another unit than whole currency units per GiB-month: convert the prices, and call it price"
        )),
        _ => Ok(()),
    }
}

impl Prices {
    pub(crate) fn load(path: &Path) -> Result<Self, CliError> {
        let source: Box<dyn Read> = if path == Path::new("-") {
            Box::new(std::io::stdin())
        } else {
            Box::new(open(path)?)
        };
        let mut bytes: Vec<u8> = Vec::new();
        source
            .take(BYTES_MAX + 1)
            .read_to_end(&mut bytes)
            .map_err(|error| refusal(path, error))?;
        Self::parse(&bytes).map_err(|what| refusal(path, what))
    }

    fn parse(bytes: &[u8]) -> Result<Self, String> {
        if bytes.len() as u64 > BYTES_MAX {
            return Err("it is larger than 1 MiB".to_owned());
        }
        let decoded: Cow<'_, str> = decode(bytes);
        // DOS ends a file with Ctrl-Z, which would become part of the last pool's name.
        let text: &str = decoded.trim_end_matches('\u{1a}');
        let (separator, all) = b",;\t|"
            .iter()
            .map(|separator| (*separator, rows(text, *separator)))
            .find(|(_, all)| all.len() > 1)
            .ok_or(NO_TABLE)?;
        check_titles(&all[0]).map_err(|why| format!("line {}: {why}", line(text, &all[0])))?;
        let (header, mut prices, mut currency): (&StringRecord, Self, Option<String>) =
            (&all[0], Self(BTreeMap::new()), None);
        let columns: [Option<usize>; 3] = ["resource", "price", "pool"].map(|name| column(header, name));
        for row in &all[1..] {
            let [name, price, pool]: [&str; 3] =
                columns.map(|place| place.and_then(|place| row.get(place)).unwrap_or_default());
            let refuse = |cell: &str, why: &str| {
                format!(
                    "line {}: '{:.60}' {why}",
                    line(text, row),
                    cell.escape_debug().to_string()
                )
            };
            if let Some(extra) = row.iter().skip(header.len()).find(|cell| !cell.is_empty()) {
                return Err(refuse(
                    extra,
                    "is in no column: put quotes around a number with a comma",
                ));
            }
            let next: &str = columns[1].and_then(|place| row.get(place + 1)).unwrap_or_default();
            if separator == b','
                && !price.contains('.')
                && next.starts_with(|letter: char| letter.is_ascii_digit())
                && amount(&format!("{price},{next}"), b';').is_ok()
            {
                return Err(refuse(
                    next,
                    "may be a column or decimals: write the price with a decimal point",
                ));
            }
            let resource: &str = RESOURCES
                .into_iter()
                .find(|own| own.eq_ignore_ascii_case(name))
                .ok_or_else(|| refuse(name, &format!("is not one of {}", RESOURCES.join(", "))))?;
            let (value, unit): (f64, String) = amount(price, separator).map_err(|why| refuse(price, why))?;
            if !unit.is_empty() && *currency.get_or_insert_with(|| unit.clone()) != unit {
                return Err(refuse(price, "is in another currency than the prices above it"));
            }
            if prices.0.insert((resource, pool.to_lowercase()), value).is_some() {
                return Err(refuse(name, "has a price for this pool already"));
            }
        }
        Ok(prices)
    }

    /// The pools with prices of their own.
    pub(crate) fn pools(&self) -> BTreeSet<&str> {
        self.0
            .keys()
            .map(|(_, pool)| pool.as_str())
            .filter(|pool| !pool.is_empty())
            .collect()
    }

    /// The price of `resource` in `pool`. A resource without any price is free. `None` if it has prices only for other
    /// pools.
    pub(crate) fn of(&self, resource: &'static str, pool: &str) -> Option<f64> {
        let own: Option<f64> = [pool, ""]
            .into_iter()
            .find_map(|pool| self.0.get(&(resource, pool.to_owned())).copied());
        own.or_else(|| self.0.keys().all(|(other, _)| *other != resource).then_some(0.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_the_same_however_it_was_saved() {
        let plain: &str = "resource,price,pool\nstored,0.125,\nstored,1234.5,fast\n";
        let unicode: Vec<u8> = format!("\u{feff}{plain}")
            .replace(',', "\t")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        let files: [&[u8]; 6] = [
            b"resource;price;pool\r\nstored;0,125\xa0\x80\r\nstored;1\xa0234,50\xa0\x80;fast\x1a",
            b"#,resource,price (US$ per GiB-month),pool\n#1,stored,0.125\n# stored,9\n#2,stored,1234.5,fast",
            &unicode,
            b"sep=;\r\nPool;Resource;Price (EUR);\r\n;Stored;0,125 \x80;\r\nFast;stored;1.234,50\xa0\x80;\r\n;;;\r\n",
            b"\xef\xbb\xbfresource,price,pool,note\rstored, $0.125\rstored,\"$1,234.50\",fast,\"a\rb\"",
            b"Our prices,,\n\nresource,price,pool\nstored,1.25E-01\nstored,1'234.5,fast",
        ];
        let expected: Prices = Prices::parse(plain.as_bytes()).unwrap();
        assert_eq!(
            [
                expected.of("stored", "fast"),
                expected.of("stored", "slow"),
                expected.of("backups", "")
            ],
            [1234.5, 0.125, 0.0].map(Some)
        );
        files
            .iter()
            .for_each(|file| assert_eq!(Prices::parse(file).as_ref(), Ok(&expected)));
    }

    #[test]
    fn what_could_be_misread_is_refused_with_its_line() {
        for row in [
            "stored,0,08",
            "stored,\"1,500\"",
            "stored,-1",
            "stored,NaN",
            "stored,",
            "stored,5%",
            "stored,1.2.3",
            "storage,1",
            "backups,2",
            "stored,€1",
        ] {
            let refusal: String = Prices::parse(format!("resource,price\nbackups,$1\n\n{row}").as_bytes()).unwrap_err();
            assert!(refusal.starts_with("line 4: "), "{row}: {refusal}");
        }
        for rest in [
            "\nstored,5k",
            "\nstored,$5K",
            "\nstored,4 ct",
            ",pool,note\nstored,0,10,fast",
            ",Storage pool\nstored,1,fast",
            ",note\nrequests,0,10",
            ",\nrequests,$0,10",
            " per TiB\nstored,1",
            " (cents)\nstored,1",
            " per 1000\nrequests,1",
            ",pool,pool name\nstored,1,a,b",
        ] {
            assert!(
                Prices::parse(format!("resource,price{rest}").as_bytes()).is_err(),
                "{rest}"
            );
        }
        assert!(Prices::parse(b"PK\x03\x04").unwrap_err().contains("workbook"));
    }

    #[test]
    fn signs_of_windows_1252_are_told_apart_with_any_line_end() {
        // 0·08, a dash before 5, 5¢, and £1 after a price in euros.
        let prices: [&[u8]; 4] = [b"0\xb708", b"\x965", b"5\xa2", b"\xa31"];
        for end in ["\n", "\r\n", "\r"] {
            for price in prices {
                let lines: [&[u8]; 4] = [b"resource,price", b"backups,\x801", b"", b"stored,"];
                let mut file = lines.join(end.as_bytes());
                file.extend(price);
                let refusal = Prices::parse(&file).unwrap_err();
                assert!(refusal.starts_with("line 4: "), "{price:?} {end:?}: {refusal}");
            }
        }
    }

    #[test]
    fn utf_16_needs_its_byte_order_mark() {
        let units = "\u{feff}resource,price\nstored,1".encode_utf16();
        let file: Vec<u8> = units.flat_map(u16::to_be_bytes).collect();
        assert_eq!(Prices::parse(&file).unwrap().of("stored", ""), Some(1.0));
        assert!(Prices::parse(&file[2..]).unwrap_err().contains("byte order mark"));
    }
}
