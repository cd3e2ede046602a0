//! Assembles the web page from the files in this directory, so that a browser gets it in one response.

/// The files share one scope. `main.js` starts the page, so it comes last.
const SCRIPT: &str = concat!(
    "'use strict';\n",
    include_str!("hashing.js"),
    include_str!("elements.js"),
    include_str!("state.js"),
    include_str!("history.js"),
    include_str!("charts.js"),
    include_str!("summary.js"),
    include_str!("nodes.js"),
    include_str!("key.js"),
    include_str!("ring.js"),
    include_str!("main.js"),
);

/// Returns the page. The content security policy lets the browser use only the script and the style sheet that carry
/// `nonce`.
pub(super) fn html(nonce: &str) -> String {
    include_str!("index.html")
        .replace("NONCE", nonce)
        .replace("STYLE", include_str!("style.css"))
        .replace("SCRIPT", SCRIPT)
}
