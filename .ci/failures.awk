# Reads the output of `cargo test`, and prints why tests failed in about 25 lines: the end of a log is
# what gets read. Each test has an equal share of the lines, for its first panics.

/^test .* has been running for over/ { unfinished[$2] }
/^test .* \.\.\. / { delete unfinished[$2] }
/^error(\[|: could not compile)|\(signal: [0-9]+/ && !in_failures { if (errors++ < 3) print }

# Tests that pass may panic too.
/^failures:$/ { in_failures = 1; in_panic = 0 }
/^test result: / { in_failures = 0 }
!in_failures { next }

/^---- .* stdout ----$/ { name[++tests] = $2; in_panic = 0; next }
/^(stack backtrace:|note: .*RUST_BACKTRACE|--- the log of )/ { in_panic = 0 }
sub(/^thread .* panicked at /, "") { in_panic = 1; place = $0 " "; next }
in_panic && NF { line[tests, ++lines[tests]] = place $0; place = "" }

END {
    for (test in unfinished) print test " did not end"
    for (test = 1; test <= tests; test++) {
        print name[test] ": " substr(line[test, 1], 1, 400)
        for (n = 2; n <= lines[test] && n <= 24 / tests; n++) print "    " substr(line[test, n], 1, 200)
    }
}
