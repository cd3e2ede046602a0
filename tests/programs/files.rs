//! Tests that the commands accept common file formats and each other's output.

use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::common::{NodeProcess, SOON, command_path, ended, eventually, run, skip};
use crate::shell::Shell;

/// Keys and values that some format could get wrong, sorted.
const AWKWARD: &str = "\t\n \t \n\"q\"\t\"a,b\"\n\\xfe\t\\x00\\xff\n\\xff\tx\texpires=9000000500000\n\
    a\\tb\\\\\t1\\r\\n2\nkey\tvalue\n";

/// Loads these pairs from the file `f`. They are not in the order of a dump, so nothing shows what the file is.
const LOAD: &str = "storeload --format tsv --no-header f";

#[test]
fn options_choose_columns_and_decide_what_is_ambiguous() {
    let shell = Shell::new();
    let wide = b"Zip;Ort;id\r\n08123;\"A;\"\"B\"\"\";7\r\n";
    let json = br#"{"id":7,"n":1.50,"s":"x"}"#;
    for (file, options, stored) in [
        (&wide[..], "--columns 'id, zip'", "7\t08123\n"),
        (wide, "--columns 3,2 --header", "7\tA;\"B\"\n"),
        (
            b"z,id,a\n01,7,\n",
            "--columns id --rest-as-json",
            "7\t{\"z\":\"01\",\"a\":\"\"}\n",
        ),
        (json, "--columns s,n", "x\t1.50\n"),
        (
            json,
            "--columns id --rest-as-json",
            "7\t{\"n\":1.50,\"s\":\"x\"}\n",
        ),
        (
            b"k,v,w\na,1\nb,2,3,4\n",
            "--columns k,v --ragged",
            "a\t1\nb\t2\n",
        ),
        (b"a;1,5\n", "--separator ';'", "a\t1,5\n"),
        (
            b"a\t\"C:\\temp\"\r\n",
            "--format plain-tsv",
            "a\t\"C:\\\\temp\"\n",
        ),
        (b"a\t\"C:\\temp\"\r\n", "--format tsv", "a\t\"C:\\temp\"\n"),
        (b"a\t\"C:\\temp\"\r\n", "--format csv", "a\tC:\\\\temp\n"),
        (
            b"Title\nkey ,value \n",
            "--skip-lines 1 --no-header --trim",
            "key\tvalue\n",
        ),
        (b"a,5 \x80\n", "--encoding windows-1252", "a\t5 €\n"),
    ] {
        shell.write("f", file);
        shell.run(0, &format!("storeload f {options}"));
        assert_eq!(shell.take(), stored, "{options}");
    }
    shell.write("f", wide);
    shell.says(
        2,
        "storeload f --columns id,city",
        r#"no column "city"; the table has the columns "Zip""#,
    );
    shell.says(
        0,
        "storeload f --columns id,ort",
        "reading CSV with semicolons; header in line 1",
    );
}

#[test]
fn likely_mistakes_get_a_hint_and_an_import_is_counted() {
    let shell = Shell::new();
    shell.write("f", "id,name,city\n7,Ada,London\n");
    shell.says(2, "storeload f", "--rest-as-json");
    shell.says(0, "storeload f --columns id,name", "stored 1 pair\n");
    for ending in ["csv", "json"] {
        let (dump, hint) = shell.run(0, &format!("storedump d.{ending}; sed -n 2p d.{ending}"));
        assert_eq!(dump, "7\tAda\n");
        assert!(hint.contains(&format!("--format {ending}")), "{hint}");
    }
    let quiet = "storedump --format tsv d.csv; storedump d.tsv; storeload d.tsv";
    assert_eq!(shell.run(0, quiet).1, "");
    shell.says(2, "storedel", "--keys-from -");
    shell.says(1, "storedel -", "--keys-from -");
    shell.says(2, r"printf 'a.txt\0b.txt\0' | locatekeys", "use --null");
}

#[test]
fn a_path_that_could_be_read_as_escapes_is_refused_with_the_option_that_stores_it() {
    let shell = Shell::new();
    shell.write("f", "dir\tD:\\reports\\new\n");
    for line in ["storeload --check f", "storeload f", "cat f | storeload"] {
        shell.says(2, line, "--format plain-tsv");
    }
    assert_eq!(shell.take(), "");
    let (value, _) = shell.run(0, "storeload --format plain-tsv f; storeget dir");
    assert_eq!(value, "D:\\reports\\new\n");
}

#[test]
fn a_dump_takes_a_prefix_and_warns_about_a_file_name_that_looks_like_one() {
    let shell = Shell::new();
    shell.write("f", "a\t1\nuser\t2\nuser:1\t3\n");
    shell.run(0, "storeload f");
    let (dump, warning) = shell.run(0, "storedump --prefix user: --end");
    let expected = "# storedump: begin\nuser:1\t3\n# storedump: end of 1 pairs\n";
    assert_eq!((&*dump, &*warning), (expected, ""));
    let (lines, warning) = shell.run(0, "storedump user:; grep -vc ^# user:");
    assert_eq!(lines.trim(), "3");
    assert!(warning.contains("--prefix \"user:\""), "{warning}");
    shell.says(0, "storedump $THRIFTY_PEER", "use -h ");
    assert_eq!(shell.run(0, "storedump ./user:; storedump at-12:00").1, "");
}

#[test]
fn a_star_or_an_at_sign_that_is_misunderstood_gets_a_hint() {
    let shell = Shell::new();
    shell.run(0, "storeput user:1 a; storeput 'a*b' c; mkdir bob");
    for command in [
        "storelist",
        "storelist --count",
        "storedump --prefix",
        "storedel --yes --prefix",
    ] {
        shell.says(
            0,
            &format!("{command} 'user:*'"),
            "try the prefix \"user:\"",
        );
    }
    shell.says(1, "storedel 'user:*'", "not a wildcard");
    assert_eq!(shell.run(0, "storelist 'a*'; storelist none").1, "");
    shell.says(2, "storeput handle @ada", "put -- before it");
    shell.says(4, "storeput handle @bob", "put -- before it");
}

#[test]
fn a_file_with_bad_lines_stores_nothing_unless_they_are_skipped() {
    let shell = Shell::new();
    shell.write("f", "a\t1\n".repeat(3000) + &"bad\n".repeat(23) + "b\t2\n");
    for line in ["storeload f", "storeload <f", "cat f | storeload --check"] {
        let end = "line 3020: there is no tab between a key and a value\nand 3 more\n23 bad lines;";
        shell.says(2, line, end);
    }
    let (checked, _) = shell.run(0, "head -n 5 f | storeload --check");
    assert!(checked.ends_with("\n5 pairs, no bad line\n"), "{checked}");
    assert_eq!(shell.take(), "");
    shell.says(0, "storeload --skip-bad f", "skipped 23 bad lines");
    shell.says(
        0,
        "storeload --skip-bad f",
        "found 2999 duplicates, starting with the key a in line 2",
    );
    assert_eq!(shell.take(), "a\t1\nb\t2\n");
}

#[test]
fn a_dump_of_any_format_restores_the_store_and_one_that_was_cut_off_nothing() {
    let shell = Shell::new();
    shell.write("f", AWKWARD);
    for format in ["tsv", "csv", "json"] {
        shell.run(
            0,
            &format!("{LOAD}; storedump --format {format} --end dump"),
        );
        assert_eq!(shell.take(), AWKWARD);
        shell.says(
            2,
            "sed '$d' dump >cut; storeload cut",
            "truncated after 7 pairs",
        );
        assert_eq!(shell.take(), "");
        shell.run(0, "storeload dump");
        assert_eq!(shell.take(), AWKWARD, "{format}");
    }
}

#[test]
fn a_plain_dump_is_refused_if_it_is_cut_off_but_not_if_it_is_sorted() {
    let shell = Shell::new();
    shell.write("f", AWKWARD);
    shell.run(
        0,
        &format!("{LOAD}; storedump named; storedump | cat >piped"),
    );
    for (format, lines) in [("tsv", 7), ("json", 7), ("csv", 9)] {
        let (counted, _) = shell.run(0, &format!("storedump --format {format} | wc -l"));
        assert_eq!(counted.trim(), lines.to_string(), "{format}");
    }
    assert_eq!(shell.take(), AWKWARD);
    for dump in ["named", "piped"] {
        shell.says(
            2,
            &format!("head -n 4 {dump} >cut; storeload cut"),
            "truncated",
        );
        assert_eq!(shell.take(), "");
    }
    shell.run(0, "sort -r piped | storeload");
    assert_eq!(shell.take(), AWKWARD);
}

#[test]
fn a_failed_dump_does_not_load_as_an_empty_one() {
    let shell = Shell::new();
    for options in ["", "--end --format json"] {
        let line = format!("storedump -h 127.0.0.1:1 {options} | storeload");
        shell.says(2, &line, "truncated after 0 pairs");
    }
    shell.says(0, "storedump | storeload", "the input is empty");
}

#[test]
fn a_value_is_literal_after_two_hyphens_and_an_unknown_option_is_an_error() {
    let shell = Shell::new();
    shell.write("notes", "the file");
    for (words, stored) in [
        ("k -- @notes", "@notes"),
        ("-- k @@notes", "@@notes"),
        ("k -- --tll", "--tll"),
        ("k -- --", "--"),
        ("k @notes --", "the file"),
        ("k @@notes", "@notes"),
        ("k -5", "-5"),
    ] {
        shell.run(0, &format!("storeput {words}"));
        assert_eq!(shell.take(), format!("k\t{stored}\n"), "{words}");
    }
    for words in ["k --tll", "k --tll=10s", "k v --tll 10s", "k -x"] {
        shell.says(2, &format!("storeput {words}"), "unexpected argument");
        assert_eq!(shell.take(), "");
    }
}

#[test]
fn a_list_of_keys_is_text_in_the_encoding_that_is_given() {
    let shell = Shell::new();
    shell.write("keys", b"caf\xe9\r\n");
    shell.run(0, "storeput café 1");
    for line in [
        "locatekeys <keys",
        "storework -a keys job -- true",
        "storeget --keys-from keys",
        "storedel --keys-from keys",
    ] {
        shell.says(2, line, "line 1: this is not valid UTF-8");
    }
    let line = "storework --encoding latin1 -a keys job -- echo; storeget --encoding latin1 --keys-from keys";
    let (printed, _) = shell.run(0, line);
    assert_eq!(printed, "café\n1\n");
    shell.says(
        2,
        r"printf '1\0002\000' | storework job -- echo",
        "use --null",
    );
}

#[test]
fn a_pair_that_has_expired_deletes_its_key_if_that_is_asked_for() {
    let shell = Shell::new();
    shell.write("f", "a\t1\nb\t2\na\told\texpires=5\n");
    shell.run(0, "storeload --delete-expired f");
    assert_eq!(shell.take(), "b\t2\n");
}

#[test]
fn a_row_of_a_table_counts_as_expired_only_if_an_option_says_so() {
    let shell = Shell::new();
    for (date, option) in [
        ("1600000000", "--expiry-unit seconds"),
        ("1600000000000", "--expiry-unit milliseconds"),
        ("1600000000000", "--delete-expired"),
    ] {
        shell.write("f", format!("key,value,expires_at\na,1,{date}\nb,2,\n"));
        shell.says(2, "storeload f", "--expiry-unit");
        assert_eq!(shell.take(), "");
        shell.run(0, &format!("storeload {option} f"));
        assert_eq!(shell.take(), "b\t2\n", "{option}");
    }
    shell.write("f", "key,value,expires_at\na,1,4102444800\n");
    shell.says(2, "storeload --delete-expired f", "--expiry-unit");
    shell.run(0, "storeload --expiry-unit seconds f");
    assert!(shell.take().starts_with("a\t1\texpires=4102444"));
}

#[test]
fn the_last_row_of_a_long_file_can_show_that_its_db_is_no_redis_database() {
    let shell = Shell::new();
    shell.write(
        "f",
        format!("key,value,db\n{}b,2,16\n", "a,1,3\n".repeat(2_500)),
    );
    for command in ["storeload --check f", "storeload f"] {
        shell.says(2, command, "line 2502: db is \"16\"");
    }
    shell.run(0, "storeload --columns key,value f");
    assert_eq!(shell.take(), "a\t1\nb\t2\n");
}

#[test]
fn what_one_command_prints_the_next_one_takes() {
    let shell = Shell::new();
    shell.write("f", AWKWARD);
    for list in ["storelist", "storelist --long", "storelist --json"] {
        shell.run(
            1,
            &format!("{LOAD}; {list} | storeget --json missing --keys-from - >got"),
        );
        shell.run(0, &format!("{list} | storedel --keys-from -"));
        assert_eq!(shell.take(), "", "{list}");
        shell.says(
            0,
            "storeload got",
            "skipped 1 line without a key-value pair",
        );
        assert_eq!(shell.take(), AWKWARD, "{list}");
    }
}

#[test]
fn several_keys_and_a_prefix_are_deleted_and_no_others() {
    let shell = Shell::new();
    shell.write("f", "a\t\nb\t\nc\t\ntmp\t\ntmp:1\t\ntmp:2\t\n");
    shell.run(0, "storeload f; storelist none | storedel --keys-from -");
    assert_eq!(shell.run(1, "storedel a x b a").1, "there is no key x\n");
    shell.says(2, r"printf 'c\n\\q\n' | storedel --keys-from -", "line 2");
    shell.says(1, "echo 'c ' | storedel --keys-from -", "spaces around it");
    shell.says(2, "storedel --if-version 1 c tmp", "with one key");
    shell.says(
        2,
        "echo y | storedel --prefix tmp",
        "use --yes to delete 3 keys",
    );
    assert_eq!(
        shell.run(0, "storedel --prefix tmp: --yes").0,
        "deleted 2 keys\n"
    );
    assert_eq!(shell.take(), "c\t\ntmp\t\n");
}

#[test]
fn a_load_that_is_interrupted_says_how_far_it_came() {
    let node = NodeProcess::start_bootstrap("storeserver");
    let mut load = Command::new(command_path("storeload"));
    load.args(["-h", node.at()])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped());
    let mut load = load.spawn().unwrap();
    let mut stdin = load.stdin.take().unwrap();
    let lines: String = (1..=600).map(|line| format!("{line}\tv\n")).collect();
    stdin.write_all(lines.as_bytes()).unwrap();
    let has = |key: &str| run("storeget", &["-h", node.at(), key]).status.success();
    eventually("the second batch has begun", SOON, || has("101"));
    kill(Pid::from_raw(load.id() as i32), Signal::SIGINT).unwrap();
    let output = load.wait_with_output().unwrap();
    let (_, stderr) = ended(&output);
    assert_eq!(
        output.status.signal(),
        Some(Signal::SIGINT as i32),
        "{stderr}"
    );
    let (_, line) = stderr.split_once("everything up to line ").expect(&stderr);
    assert!(has(line.split(',').next().unwrap()), "{stderr}");
}

#[test]
fn a_new_dump_is_private_and_a_later_one_keeps_the_permissions_of_its_file() {
    let line = "umask 022; storeput a 1; storedump d; stat -c %a d; chmod 640 d; storedump d; stat -c %a d";
    assert_eq!(Shell::new().run(0, line).0, "600\n640\n");
}

#[test]
fn an_empty_dump_replaces_a_file_with_pairs_only_on_request() {
    let shell = Shell::new();
    shell.run(0, "storeput a 1; storedump d");
    shell.says(4, "storedump --prefix b d", "no key starts with \"b\"");
    shell.run(0, "storedel a");
    for options in ["", "--end", "--format csv"] {
        shell.says(4, &format!("storedump {options} d"), "--allow-empty");
    }
    assert_eq!(shell.run(0, "sed -n 2p d; ls").0, "a\t1\nd\n");
    assert_eq!(
        shell.run(0, "storedump --allow-empty --no-end d; cat d").0,
        ""
    );
    // The nightly dump of a store that is still empty loses nothing.
    for options in ["--end", "--format csv --end", "--format json --end", ""] {
        let line = format!("storedump {options} d; storedump {options} new");
        assert_eq!(shell.run(0, &line).1, "");
    }
}

#[test]
fn a_dump_is_written_into_a_file_that_is_a_mount_point_unless_a_failure_could_destroy_it() {
    let shell = Shell::new();
    let probe = "mkdir d; touch outer d/inner; unshare -m mount --bind outer d/inner || echo no";
    if !shell.run(0, probe).0.is_empty() {
        return skip("a mount needs root and unshare");
    }
    let dump = |setup| {
        format!(
            "unshare -m sh -ec '{setup}; mount --bind outer d/inner; storedump --no-end d/inner'"
        )
    };
    shell.write("outer", "a longer dump of yesterday\n");
    let line = format!("storeput a 1; {}; cat outer; ls d", dump("true"));
    assert_eq!(shell.run(0, &line).0, "a\t1\ninner\n");
    let line = format!("storeput a 2; {}", dump("mount --bind -o ro d d"));
    shell.says(2, &line, "needs a temporary file");
    shell.run(4, &format!("storedel a; {}", dump("true")));
    assert_eq!(shell.run(0, "cat outer").0, "a\t1\n");
}
