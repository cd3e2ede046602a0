//! A sandboxed Lua 5.1 interpreter for the scripts of Redis clients. It reaches the store only through a [`Host`].
//!
//! A file uses only the files in the rows below its own.
//!
//! | file | job |
//! |---|---|
//! | `tests` | Tests limits and isolation, and calls every function with generated arguments. |
//! | `interpreter` | Compiles, caches and runs scripts. |
//! | `sandbox`, `sandbox.lua` | Build the read-only globals, and guard Lua's own functions. |
//! | `server`, `json`, `msgpack`, `structs` | Implement `redis`, `cjson`, `cmsgpack` and `struct`. |
//! | `strings`, `numbers` | Implement `bit`, and parts of `string` and `math`. |
//! | `convert` | Turns replies into Lua values, and Lua values into replies. |
//! | `binding`, `pattern` | Make Rust functions callable from Lua, and match Lua's patterns. |
//! | `budget`, `script` | Enforce the limits of a run, and hash a script and read its shebang. |
//! | `collector` | Decides when garbage is collected. |
//!
//! A Rust function never calls back into a script. The native stack therefore holds at most Lua's 200 nested C
//! calls and one Rust function, whose recursion ends at `budget::MAX_DEPTH`.
//!
//! Lua 5.1.5 has known memory errors. Check this table when the vendored copy changes.
//!
//! | error | why no script can cause it |
//! |---|---|
//! | Bytecode is not verified. | Only text is compiled. |
//! | The size of a range overflows in `unpack`. | `sandbox.lua` checks the range. |
//! | A vararg function with many parameters overruns the stack. | The vendored copy has the fix. |
//! | The chunk's name is collected while the parser calls a reader. | There is no `load`, and so no reader. |
//! | The length of a long string's delimiter overflows. | A source has at most 128 KiB. |
//! | Growing the stack of a suspended coroutine fails without a handler. | The vendored copy has the fix. |

mod binding;
mod budget;
mod collector;
mod convert;
mod interpreter;
mod json;
mod msgpack;
mod numbers;
mod pattern;
mod sandbox;
mod script;
mod server;
mod strings;
mod structs;
#[cfg(test)]
mod tests;

pub(in crate::redis) use self::budget::{Limits, Stopped};
pub(in crate::redis) use self::interpreter::{Arguments, Interpreter};
pub(in crate::redis) use self::script::{Script, Sha, sha_of};
pub(in crate::redis) use self::server::Host;
