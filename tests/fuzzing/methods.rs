//! The methods of all services, as the Thrift files declare them.

use std::sync::LazyLock;

const THRIFT_FILES: [&str; 2] = [
    include_str!("../../thrift/locator.thrift"),
    include_str!("../../thrift/diststore.thrift"),
];

/// A method of a service.
#[derive(Debug)]
pub struct Method {
    pub name: String,
    /// True if the method has no reply.
    pub is_oneway: bool,
}

/// All methods, in the order of the files.
pub static METHODS: LazyLock<Vec<Method>> =
    LazyLock::new(|| THRIFT_FILES.into_iter().flat_map(declared_in).collect());

/// Returns the methods of a Thrift file. A method is a name before a parenthesis, outside of comments.
fn declared_in(file: &str) -> Vec<Method> {
    let without_comments = file.split("/*").flat_map(|part| part.rsplit("*/").next());
    let code: String = without_comments.collect();
    let heads = code.lines().filter_map(|line| line.split_once('('));
    let methods = heads.map(|(head, _)| Method {
        name: head.split_whitespace().next_back().unwrap().to_owned(),
        is_oneway: head.trim_start().starts_with("oneway "),
    });
    // Parentheses also hold the exceptions of a method, and the annotations of a type.
    let is_method = |method: &Method| !matches!(&*method.name, "throws" | "}");
    methods.filter(is_method).collect()
}
