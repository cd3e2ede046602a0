//! Tests of format detection and parsing, on whole files.

use flate2::{Compression, read::GzEncoder};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::client::bulk::dump::{DumpFormat, Encoder};
use crate::client::bulk::format::Expiry;
use crate::client::bulk::tsv;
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
        "\"a\",\"1\"\n\"b\",\"x y\" \n\"c\",\"é\"\n",
        "# Exported\n#\n# by me, today\na\t1\nb\tx y\nc\té\n",
        "Report\t\n\t\nKey\tValue\na\t1\nb\tx y\nc\té\n",
        "a,1\nb,x y\nc,é\n",
        "sep=;\na;1\nb;x y\nc;é\n;\n",
        "value|key\n1|a\nx y|b\né|c\n",
        "a|1\nb|x y\nc|é\n",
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
            let marked = format!("\u{feff}{}", text.trim_prefix('\u{feff}'));
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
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
        ("a\tC:\\Users\\tom\n", "a=C:\\Users\\tom"),
        ("a\t\"x, y\"\n", "a=\"x, y\""),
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
        (b"a\tD:\\reports\\new\n", "--format plain-tsv"),
        (b"bin\tD:\\x86\\release\n", "--format plain-tsv"),
        (b"cfg\t{\"path\":\"C:\\\\temp\"}\n", "--format plain-tsv"),
        (
            b"# storedump: begin\na\t1\n# storedump: end of 1 pairs\nb\t2\tpairs=2\n",
            "truncated after 1 of its 2 pairs",
        ),
        (b"a\t\\\\nas\\temp\n", "--format plain-tsv"),
        (b"CORP\\tom\tsales\n", "--format plain-tsv"),
        (b"a\tC:\\Users\nb\tC:\\temp\n", "line 2: a backslash"),
        (b"name,title\ncolour,red\n", "line 1 may be a header"),
        (b"name\tcity\nAda\tRome\n", "line 1 may be a header"),
        (b"a, 1\nb, 2\n", "use --trim"),
        (b"key, value\na,\"1,5\"\nb, 2\n", "use --trim"),
        (b"a\t1", "may be the beginning of a truncated dump"),
        (b"key\tvalue\t", "may be the beginning of a truncated dump"),
        (b"a\tcaf\xe9\n", "--encoding"),
        (b"a\0\t\0b\0\n\0", "--encoding for UTF-16"),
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
        (b"PK\x03\x04\x14\0", "workbook"),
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
fn a_header_that_is_announced_leaves_no_other_doubt_unmentioned() {
    let options = ReadOptions {
        has_header: Some(true),
        ..ReadOptions::default()
    };
    for (file, cause) in [
        ("# id,name\na,x\nb,y\n", "line 1 may be a title"),
        ("id,\na,1\nb,2\n", "line 1 may be a title"),
        ("key\tvalue\na\t\"x\"\n", "a quote is ambiguous"),
        ("key\tvalue\nb\t\"x\"\n", "a quote is ambiguous"),
    ] {
        let error = read(file.as_bytes(), &options).expect_err(file);
        assert!(error.contains(cause), "{error}");
    }
    let titled = read(&b"Report,\nid,name\na,1\n"[..], &options);
    assert_eq!(titled.unwrap().len(), 1);
}

#[test]
fn a_first_row_that_is_like_the_others_is_stored_with_any_line_endings() {
    for (table, pairs) in [
        ("name\tAda\ncity\tRome\n", "name=Ada city=Rome"),
        ("motd\thi\nu:1\tAda\nu:2\tBob\n", "motd=hi u:1=Ada u:2=Bob"),
        ("Empty\t\na\t1\n", "Empty= a=1"),
    ] {
        for file in [
            table.into(),
            table.replace('\n', "\r\n"),
            format!("\u{feff}{table}"),
        ] {
            assert_eq!(shown(file.as_bytes()), pairs, "{file:?}");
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
        ("key,value,expires_at\na,b,NULL\n", "a", None),
        (
            "key,value,expires_at\na,b,2100-01-01T00:00:00Z\n",
            "a",
            date,
        ),
        (
            "key,value,expires_at\na,b,2100-01-01 02:00:00+02\n",
            "a",
            date,
        ),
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
    pairs.field_warnings().concat()
}

#[test]
fn a_row_with_a_doubtful_field_is_refused_unless_the_columns_are_chosen() {
    let chosen = ReadOptions {
        columns: vec!["key".into(), "value".into()],
        ..ReadOptions::default()
    };
    for (name, fields) in [
        ("expires_at", "4102444800 0 -1 2099-01-01 1.8E+12"),
        ("expiresAt", "1600000000000 1600000000000000"),
        ("ttl", "0 -2 1h 1800000000"),
        ("db", "16 -1 sales 99999999999999999999"),
        ("encoding", "base64 utf-8 hex"),
    ] {
        for file in fields
            .split(' ')
            .flat_map(|field| files_with(name, &[("k", field)]))
        {
            let error = read(file.as_bytes(), &ReadOptions::default()).expect_err(&file);
            assert!(
                error.contains("but must be") && error.contains("--columns"),
                "{error}"
            );
            let kept = Pair {
                key: "k".into(),
                value: "62".into(),
                expiry: None,
            };
            assert_eq!(read(file.as_bytes(), &chosen), Ok(vec![kept]), "{file}");
        }
    }
}

#[test]
fn a_field_that_takes_effect_is_named_unless_it_belongs_to_a_dump() {
    for (name, field) in [("ttl", "60"), ("db", "3"), ("encoding", "hex")] {
        for file in files_with(name, &[("61", field), ("62", "")]) {
            assert!(field_warning(&file).starts_with(&format!("applied {name}:")));
        }
    }
    let pairs = [Pair {
        key: vec![0xff],
        value: vec![0],
        expiry: Some(Expiry::At(PAST)),
    }];
    for format in FORMATS {
        let file = String::from_utf8(dumped(format, &pairs, Marks::None)).unwrap();
        assert_eq!(field_warning(&file), "");
    }
}

#[test]
fn a_csv_dump_with_a_damaged_encoding_is_refused() {
    for row in ["61,6,,hex", "61,62,,he"] {
        let error = shown((DumpFormat::Csv.header() + row).as_bytes());
        assert!(error.starts_with("line 2: encoding is"), "{error}");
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
        let warnings = pairs.field_warnings();
        assert_eq!(
            warnings.first().and_then(|text| text.split(':').next()),
            named
        );
    }
}

/// How a dump shows where it ends.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Marks {
    None,
    Lines,
    Count,
}

fn dumped(format: DumpFormat, pairs: &[Pair], marks: Marks) -> Vec<u8> {
    let line = |mark: Mark| {
        mark.line(format == DumpFormat::Json)
            .repeat((marks == Marks::Lines).into())
    };
    let mut file = Vec::from(line(Mark::Begin) + &format.header());
    for (at, pair) in pairs.iter().enumerate() {
        let date = match pair.expiry {
            Some(Expiry::At(date)) => Some(date),
            _ => None,
        };
        Encoder::new(format).encode(&pair.key, &pair.value, date, &mut file);
        if at == 0 && marks == Marks::Count && format == DumpFormat::Tsv {
            tsv::add_count(pairs.len() as u64, &mut file);
        }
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
        let file = dumped(format, &pairs, Marks::Lines);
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

/// Generates pairs in ring order.
fn any_pairs(count: std::ops::Range<usize>) -> impl Strategy<Value = Vec<Pair>> {
    let date = proptest::option::of(prop_oneof![PAST..FUTURE, FUTURE..]);
    btree_map(tricky(3), (tricky(4), date), count).prop_map(|pairs| {
        let pair = |(key, (value, date)): (_, (_, Option<i64>))| Pair {
            key,
            value,
            expiry: date.map(Expiry::At),
        };
        let mut pairs = Vec::from_iter(pairs.into_iter().map(pair));
        pairs.sort_by_key(|pair| point(&pair.key));
        pairs
    })
}

proptest! {
    #[test]
    fn every_dump_with_marks_is_read_as_it_was_written(pairs in any_pairs(0..5), is_counted in any::<bool>()) {
        let marks = if is_counted { Marks::Count } else { Marks::Lines };
        for format in FORMATS {
            let read = read(&dumped(format, &pairs, marks)[..], &ReadOptions::default());
            prop_assert_eq!(read.as_ref(), Ok(&pairs), "{:?}", format);
        }
    }

    #[test]
    fn a_dump_without_marks_is_never_misread_and_needs_an_option_only_if_it_is_short(pairs in any_pairs(0..12)) {
        let file = dumped(DumpFormat::Tsv, &pairs, Marks::None);
        match read(&file[..], &ReadOptions::default()) {
            Ok(read) => prop_assert_eq!(read, pairs),
            Err(why) => prop_assert!(pairs.len() < 8 && why.contains("use --"), "{}", why),
        }
    }

    #[test]
    fn a_dump_with_a_count_is_refused_wherever_it_is_cut_off(pairs in any_pairs(1..4)) {
        let file = dumped(DumpFormat::Tsv, &pairs, Marks::Count);
        // Spaces alone are a blank line, and nothing tells that from an empty file.
        for cut in (1..file.len()).map(|length| &file[..length]).filter(|cut| cut.iter().any(|byte| *byte != b' ')) {
            prop_assert!(read(cut, &ReadOptions::default()).is_err(), "{}", cut.escape_ascii());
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
