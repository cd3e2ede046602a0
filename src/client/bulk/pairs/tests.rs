//! Tests of format detection and parsing, on whole files.

use flate2::{Compression, read::GzEncoder};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::client::bulk::dump::{DumpFormat, Encoder};
use crate::client::bulk::format::Expiry;
use crate::hashing::hash_ring::point;

/// Returns the pairs of a file, or its first error.
fn read(file: impl Read, options: &ReadOptions) -> Result<Vec<Pair>, String> {
    let mut pairs = Pairs::open(file, options, 100).map_err(|e| e.to_string())?;
    let mut all = Vec::new();
    while let Some(row) = pairs.next().unwrap_or_else(|e| Some(Err(e.to_string()))) {
        all.push(row.map_err(|why| format!("line {}: {why}", pairs.line))?);
    }
    Ok(all)
}

/// Returns the pairs of a file formatted as `key=value key=value`, or the first error message.
fn shown(file: impl Read) -> String {
    let show = |pair: &Pair| {
        String::from_utf8_lossy(&[&pair.key[..], &pair.value].join(&b'=')).into_owned()
    };
    read(file, &ReadOptions::default())
        .map_or_else(|e| e, |all| Vec::from_iter(all.iter().map(show)).join(" "))
}

#[test]
fn every_form_of_a_table_has_the_same_pairs_in_any_encoding_with_any_line_ends() {
    for table in [
        "a\t1\nb\tx y\nc\té\n",
        "\na\t1\n  \nb\tx y\n\nc\té\n\n\n",
        "a\t1\t\nb\tx y\t\nc\té\t",
        "a\t1\nb\tx y\nc\té\n\t\n\t\n",
        "\"a\"\t\"1\"\n\"b\"\t\"x y\"\n\"c\"\t\"é\"\n",
        "# Exported\n#\n# by me, today\na\t1\nb\tx y\nc\té\n",
        "Report\t\n\t\nKey\tValue\na\t1\nb\tx y\nc\té\n",
        "a,1\nb,x y\nc,é\n",
        "sep=;\na;1\nb;x y\nc;é\n;\n",
        "user_id|Name\na|1\nb|x y\nc|é\n",
        "key, value\na, 1\nb, \"x y\" \nc, é\n",
        "Report\n\nVALUE ;note;KEY ;\n1;1,5;a;\nx y;\"2,\n5\";b;\né;3,5;c;\n",
        "{\"key\":\"a\",\"value\":1}\n\n{\"value\":\"x y\",\"key\":\"b\"}\n{\"key\":\"c\",\"hex\":\"c3a9\"}",
    ] {
        let windows = format!("\u{feff}{}", table.replace('\n', "\r\n"));
        for text in [
            table,
            &windows,
            &table.replace('\n', "\r"),
            &table.replacen('\n', "\r\n", 1),
        ] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
            for file in [
                Vec::from(text),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ] {
                assert_eq!(shown(&file[..]), "a=1 b=x y c=é", "{}", file.escape_ascii());
            }
        }
        assert_eq!(
            shown(GzEncoder::new(windows.as_bytes(), Compression::fast())),
            "a=1 b=x y c=é"
        );
    }
}

#[test]
fn quotes_and_backslashes_mean_what_the_file_shows() {
    for (file, pairs) in [
        (
            "key,value\na,\"x,\"\"y\"\"\r\n\r\nz\"\nb,5\" nail\n",
            "a=x,\"y\"\r\n\r\nz b=5\" nail",
        ),
        ("key,value\na,x\ty\n", "a=x\ty"),
        ("key,value\na, C:\\temp \n", "a= C:\\temp "),
        ("a\t\"x\ty\"\nb\t\"1\n2\"\n", "a=x\ty b=1\n2"),
        ("a\t\"x, y\"\r\n", "a=x, y"),
        ("b\t\"x, y\"\na\t1\\n2\n\t\n", "b=\"x, y\" a=1\n2 ="),
        ("a\tC:\\Users\\tom\n", "a=C:\\Users\\tom"),
        ("a\tC:\\\\temp\\n\r\n", "a=C:\\temp\n"),
        ("key\tvalue\n", "key=value"),
        ("{\"key\":1}\t2\n", "{\"key\":1}=2"),
        (
            "{\"key\":12345678901234567890123,\"value\":{\"b\":1.10}}",
            "12345678901234567890123={\"b\":1.10}",
        ),
    ] {
        assert_eq!(shown(file.as_bytes()), pairs);
    }
}

#[test]
fn what_is_ambiguous_or_damaged_is_refused_with_its_cause() {
    let late = "a\t1\r\n".repeat(200) + "b\tC:\\temp\r\n";
    let mut zipped = Vec::new();
    GzEncoder::new(&b"a\t1\n"[..], Compression::fast())
        .read_to_end(&mut zipped)
        .unwrap();
    for (file, cause) in [
        (&b"a;1,5\nb;2,5\n"[..], "--separator ';'"),
        (
            b"a\tC:\\temp\r\n",
            "line 1: a backslash is ambiguous here: use --format tsv",
        ),
        (b"a\tC:\\temp\nb\tC:\\Users\n", "--format plain-tsv"),
        (late.as_bytes(), "line 201: a backslash"),
        (b"a\t\"x\"\r\n", "--format csv"),
        (
            b"Obst;Preis\nApfel;1\nBirne;2\n",
            "line 1 may be a header (use --header)",
        ),
        (
            b"Report\t\n\t\na\t1\n",
            "line 1 may be a title (use --skip-lines 2)",
        ),
        (
            b"Exported,2024\n\nkey,value\na,1\n",
            "line 1 may be a title (use --skip-lines 2)",
        ),
        (b"Report\na,1\nb,2\n", "use --skip-lines 1"),
        (
            b"id,name,city\n1,x,y\n",
            "\"id\", \"name\", \"city\": select two columns with --columns",
        ),
        (
            b"key,value\na,\"1\n2\"\nb,1,5\n",
            "line 4: there are 3 fields",
        ),
        (
            b"key,value\na,\"1\nb,2\n",
            "line 2: a quote is never closed",
        ),
        (
            b"key,value\na,\"1\nb,\"2\"\nc,3\n",
            "line 2: there is text after a closing quote",
        ),
        (
            b"key,value\na,1\nkey,value\n",
            "line 3: this line repeats the header",
        ),
        (b"key,value\na,caf\xe9\n", "line 2: this is not valid UTF-8"),
        (b"a\t1,2\nb 3,4\n", "line 2: there is no tab"),
        (
            "\n\u{feff}\na,1\nb,2\n".as_bytes(),
            "line 2: there is no comma",
        ),
        (b"a\t1\\x4", "truncated"),
        (
            b"\xff\xfea\0\t\0b\0\n\0c",
            "line 2: this is not valid UTF-16LE",
        ),
        (&zipped[..zipped.len() - 1], "the gzip file is truncated"),
        (b"PK\x03\x04\t1\n", "workbook"),
        (b"```\na\t1\n```\n", "code fence"),
        (b"[{\"key\":1,\"value\":2}]", "jq -c '.[]'"),
        (b"{\"key\":1,\"value\":null}\n", "\"value\" is null"),
        (
            b"{\"bytes\":1,\"key\":\"a\",\"version\":\"1\"}\n",
            "output of storelist, which has no values",
        ),
    ] {
        let error = read(file, &ReadOptions::default()).expect_err(cause);
        assert!(error.contains(cause), "{}: {error}", file.escape_ascii());
    }
}

#[test]
fn a_doubtful_file_in_the_format_of_a_dump_is_read_as_one_with_a_warning() {
    for (file, option) in [
        (&b"name\tcity\nAda\tRome\n"[..], "--header"),
        (b"Obst\tPreis\na\t1\nb\t2\nc\t3\n", "--header"),
        (b"Obst\tPreis\na\t1\nb\t2\n", "--header"),
        (b"Values\t\na\t1\n", "--skip-lines 1"),
        (b"a\t\"5\"\" nail\"\n", "--format csv"),
        (b"a\tcaf\xe9\n", "--encoding"),
    ] {
        let pairs = Pairs::open(file, &ReadOptions::default(), 100).unwrap();
        assert!(
            pairs.is_like_dump() && pairs.warnings.concat().contains(option),
            "{option}"
        );
    }
}

#[test]
fn a_first_row_that_may_be_data_is_stored_with_any_line_endings() {
    for (table, pairs) in [
        ("name\tAda\ncity\tRome\n", "name=Ada city=Rome"),
        ("motd\thi\nu:1\tAda\nu:2\tBob\n", "motd=hi u:1=Ada u:2=Bob"),
        ("Obst\tPreis\na\t1\nb\t2\n", "Obst=Preis a=1 b=2"),
        ("Empty\t\na\t1\n", "Empty= a=1"),
    ] {
        assert_eq!(shown(table.as_bytes()), pairs);
        for file in [
            table.replace('\n', "\r\n"),
            table.replace('\n', "\r"),
            format!("\u{feff}{table}"),
        ] {
            assert_eq!(shown(file.as_bytes()), pairs, "{file:?}");
            let opened = Pairs::open(file.as_bytes(), &ReadOptions::default(), 100).unwrap();
            assert!(opened.warnings.concat().contains("--no-header"), "{file:?}");
        }
    }
}

/// Dates in 2020 and 2100, in milliseconds since 1970.
const PAST: i64 = 1_600_000_000_000;
const FUTURE: i64 = 4_102_444_800_000;

#[test]
fn attributes_take_effect_in_any_format_order_and_case() {
    let (date, minute) = (Some(Expiry::At(FUTURE)), Some(Expiry::After(60_000)));
    let in_db_3 = "@db-k7q2x9vw4m/3/a";
    for (file, key, expiry) in [
        (
            "encoding,expires_at,value,key\nhex,4102444800000,62,61\n",
            "a",
            date,
        ),
        (
            "Key;Value;Expires At;Encoding;Note\n61;62;4102444800000.0;HEX;x\n",
            "a",
            date,
        ),
        (
            "db\tkey\tvalue\tTTL\tencoding\n3\t61\t62\t60\thex\n",
            in_db_3,
            minute,
        ),
        (
            "key,value,expires_at,ttl\na,b,4102444800000,60\n",
            "a",
            date,
        ),
        ("key,ttl\na,b\n", "a", None),
        (
            r#"{"key":"a","value":"b","ttl":60,"db":3}"#,
            in_db_3,
            minute,
        ),
        (r#"{"key":"a","value":"b","ttl":-1,"db":0}"#, "a", None),
        (
            r#"{"key":"61","value":"62","encoding":"hex","expiresAt":"4102444800000"}"#,
            "a",
            date,
        ),
    ] {
        let options = ReadOptions {
            has_header: Some(true),
            ..ReadOptions::default()
        };
        let (key, value) = (key.into(), "b".into());
        assert_eq!(
            read(file.as_bytes(), &options),
            Ok(vec![Pair { key, value, expiry }]),
            "{file}"
        );
    }
}

/// Returns the same rows as CSV, TSV and JSON Lines. Each has a key, the value `62` and the field `name`.
fn files_with(name: &str, rows: &[(&str, &str)]) -> [String; 3] {
    let (mut csv, mut json) = (format!("key,value,{name}\n"), String::new());
    for (key, field) in rows {
        csv += &format!("{key},62,{field}\n");
        json += &format!("{{\"key\":\"{key}\",\"value\":62,\"{name}\":\"{field}\"}}\n");
    }
    [csv.clone(), csv.replace(',', "\t"), json]
}

fn field_warning(file: &str) -> String {
    let mut pairs = Pairs::open(file.as_bytes(), &ReadOptions::default(), 100).unwrap();
    while pairs.next().unwrap().is_some() {}
    pairs.field_warning().unwrap_or_default()
}

#[test]
fn a_row_with_a_doubtful_field_is_kept_as_it_is_with_a_warning() {
    for (name, fields) in [
        ("expires_at", "4102444800 0 -1 2099-01-01 NULL 1.8E+12"),
        ("expiresAt", "1600000000000 1600000000000000"),
        ("ttl", "0 -2 1h NULL 1800000000"),
        ("db", "16 -1 sales 99999999999999999999"),
        ("encoding", "base64 utf-8 hex"),
    ] {
        for file in fields
            .split(' ')
            .flat_map(|field| files_with(name, &[("k", field)]))
        {
            let kept = Pair {
                key: "k".into(),
                value: "62".into(),
                expiry: None,
            };
            assert_eq!(
                read(file.as_bytes(), &ReadOptions::default()),
                Ok(vec![kept]),
                "{file}"
            );
            let warning = field_warning(&file);
            assert!(
                warning.starts_with("ignored") && warning.contains("--columns"),
                "{file}: {warning}"
            );
        }
    }
}

#[test]
fn a_column_that_fits_some_rows_only_by_chance_changes_no_key() {
    for (name, rows) in [
        ("db", [("99", "15"), ("100", "16")]),
        ("encoding", [("99", "hex"), ("100", "hex")]),
    ] {
        for file in files_with(name, &rows) {
            assert_eq!(shown(file.as_bytes()), "99=62 100=62");
            assert!(field_warning(&file).starts_with(&format!("ignored {name} in 2 rows")));
        }
    }
}

#[test]
fn a_field_that_takes_effect_is_named_unless_it_belongs_to_a_dump() {
    for (name, field) in [("ttl", "60"), ("db", "3"), ("encoding", "hex")] {
        for file in files_with(name, &[("61", field), ("62", "")]) {
            assert!(field_warning(&file).starts_with(&format!("applied {name} to 1 row")));
        }
    }
    let pairs = [Pair {
        key: vec![0xff],
        value: vec![0],
        expiry: Some(Expiry::At(PAST)),
    }];
    for format in FORMATS {
        let file = String::from_utf8(dumped(format, &pairs, false)).unwrap();
        assert_eq!(field_warning(&file), "");
    }
}

#[test]
fn a_csv_dump_with_a_damaged_encoding_is_refused() {
    for row in ["61,6,,hex", "61,62,,he"] {
        let error = shown((DumpFormat::Csv.header() + row).as_bytes());
        assert!(error.starts_with("line 2: encoding must"), "{error}");
    }
}

#[test]
fn a_field_without_an_effect_is_named() {
    let late = "{\"key\":1,\"value\":2}\n".repeat(200) + r#"{"key":1,"value":2,"type":"set"}"#;
    for (file, columns, named) in [
        (
            "key,value,pttl,ttl,TTL\na,b,1,2,3\n",
            "",
            Some(r#"ignored "TTL", "pttl""#),
        ),
        (
            "key,value,ttl\na,b,0\nc,d,1800000000\ne,f,9\n",
            "",
            Some("ignored ttl in 2 rows"),
        ),
        (
            "key,value,encoding\na,b,utf-8\n",
            "",
            Some("ignored encoding in 1 row"),
        ),
        (
            r#"{"key":1,"value":2,"db":"sales"}"#,
            "",
            Some("ignored db in 1 row"),
        ),
        (&late, "", Some(r#"ignored "type""#)),
        (
            "id,name,city,ttl\na,b,c,1\n",
            "id name",
            Some(r#"ignored "ttl""#),
        ),
        (
            r#"{"k":1,"v":2,"w":3,"db":4}"#,
            "k v",
            Some(r#"ignored "db""#),
        ),
        (
            r#"{"key":"a","value":"b","hex":"62","found":true,"version":"1"}"#,
            "",
            None,
        ),
    ] {
        let columns = columns.split_whitespace().map(String::from).collect();
        let options = ReadOptions {
            columns,
            ..ReadOptions::default()
        };
        let mut pairs = Pairs::open(file.as_bytes(), &options, 100).unwrap();
        while pairs.next().unwrap().is_some() {}
        let warning = pairs.field_warning();
        assert_eq!(
            warning.as_ref().and_then(|text| text.split(':').next()),
            named
        );
    }
}

fn escape_warning(file: &[u8], format: Option<Format>) -> Option<String> {
    let options = ReadOptions {
        format,
        ..ReadOptions::default()
    };
    let mut pairs = Pairs::open(file, &options, 100).unwrap();
    while let Some(row) = pairs.next().unwrap() {
        row.unwrap();
    }
    pairs.escape_warning()
}

#[test]
fn escapes_get_a_warning_unless_the_file_is_a_dump_or_its_format_is_given() {
    let late = "a\t1\n".repeat(200) + "b\tC:\\temp\n\\\\nas\t2\n";
    for (file, place) in [
        (
            "a\tD:\\reports\\new\n",
            "1 line, starting with \\r in line 1",
        ),
        (&late, "2 lines, starting with \\t in line 201"),
        ("a\tC:\\x64\r\n", "1 line, starting with \\x64 in line 1"),
        (
            "key\tvalue\na\t1\\n\n",
            "1 line, starting with \\n in line 2",
        ),
    ] {
        let warning = escape_warning(file.as_bytes(), None).expect(file);
        assert!(warning.contains(place), "{warning}");
        for format in [Format::Tsv, Format::PlainTsv] {
            assert_eq!(escape_warning(file.as_bytes(), Some(format)), None);
        }
    }
    let mut pairs = Vec::from_iter((0..8).map(|key| Pair {
        key: vec![key],
        value: "1\n2".into(),
        expiry: None,
    }));
    pairs.sort_by_key(|pair| point(&pair.key));
    for file in [
        dumped(DumpFormat::Tsv, &pairs, false),
        dumped(DumpFormat::Tsv, &pairs[..1], true),
        "a\tC:\\Users\n".into(),
        "a,C:\\temp\n".into(),
    ] {
        assert_eq!(escape_warning(&file, None), None);
    }
}

fn dumped(format: DumpFormat, pairs: &[Pair], is_marked: bool) -> Vec<u8> {
    let line = |mark: Mark| {
        mark.line(format == DumpFormat::Json)
            .repeat(is_marked.into())
    };
    let mut file = Vec::from(line(Mark::Begin) + &format.header());
    for pair in pairs {
        let date = match pair.expiry {
            Some(Expiry::At(date)) => Some(date),
            _ => None,
        };
        Encoder::new(format).encode(&pair.key, &pair.value, date, &mut file);
    }
    [file, line(Mark::End(pairs.len() as u64)).into()].concat()
}

const FORMATS: [DumpFormat; 3] = [DumpFormat::Tsv, DumpFormat::Csv, DumpFormat::Json];

#[test]
fn a_marked_dump_is_refused_wherever_it_is_cut_off_and_if_a_line_is_missing() {
    let pairs = ["a", "b"].map(|key| Pair {
        key: key.into(),
        value: "12".into(),
        expiry: None,
    });
    for format in FORMATS {
        let file = dumped(format, &pairs, true);
        for length in 1..file.len() - 1 {
            let cut = &file[..length];
            assert!(
                read(cut, &ReadOptions::default()).is_err(),
                "{}",
                cut.escape_ascii()
            );
        }
        let mut lines = Vec::from_iter(file.split_inclusive(|byte| *byte == b'\n'));
        lines.remove(lines.len() - 2);
        assert!(
            shown(&lines.concat()[..])
                .ends_with("1 pair, but its end marker says that it should contain 2")
        );
    }
}

/// Generates byte strings from pieces that have a special meaning to one of the parsers.
fn tricky(pieces: usize) -> impl Strategy<Value = Vec<u8>> {
    let all = b"key/value/\"/\"a\"/,/;/\t/\n/\r/ /\\/# /sep=/{\"/[/A/1/\0/\xff/\xef\xbb\xbf/expires=1/# storedump: begin";
    let piece = select(Vec::from_iter(all.split(|byte| *byte == b'/')));
    vec(piece, 0..pieces).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn every_dump_is_read_as_it_was_written_without_an_option(
        pairs in btree_map(tricky(3), (tricky(4), proptest::option::of(prop_oneof![PAST..FUTURE, FUTURE..])), 0..5),
        is_marked in any::<bool>(),
    ) {
        let pairs = pairs.into_iter().map(|(key, (value, date))| Pair { key, value, expiry: date.map(Expiry::At) });
        let mut pairs = Vec::from_iter(pairs);
        pairs.sort_by_key(|pair| point(&pair.key));
        for format in FORMATS {
            let read = read(&dumped(format, &pairs, is_marked)[..], &ReadOptions::default());
            prop_assert_eq!(read.as_ref(), Ok(&pairs), "{:?}", format);
        }
    }

    #[test]
    fn any_file_ends_in_an_error_or_in_no_more_pairs_than_it_has_lines(
        file in tricky(30), trims in any::<bool>(), rest_as_json in any::<bool>(),
    ) {
        let options = ReadOptions { trims, rest_as_json, ..ReadOptions::default() };
        let pairs = read(&file[..], &options).unwrap_or_default();
        prop_assert!(pairs.len() <= file.split(|byte| b"\r\n".contains(byte)).count());
    }
}
