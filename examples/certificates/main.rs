//! Creates a certificate authority (CA) and signed certificates, so that you can try out TLS.
//!
//! `cargo run --example certificates -- FOLDER one two --client me` creates `ca.pem` and its private key
//! `ca.key` in the directory FOLDER, unless they already exist. For each name, it then creates a certificate
//! and a private key, such as `one.pem` and `one.key`. Run it again to renew them. Start a node or a client
//! with `--tls-cert FOLDER/one.pem --tls-key FOLDER/one.key --tls-ca FOLDER/ca.pem`.
//!
//! Anyone who has `ca.key` can create certificates that the cluster accepts, so do not copy it to the nodes.
//! In production, use dedicated CA software on a separate host.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::Parser;

mod authority;

use authority::{Authority, Role};

/// The exit statuses, for `--help`.
const STATUSES: &str = "Exit status: 0 on success, 1 on failure, and 2 for invalid usage.";

/// Creates a certificate authority (CA) and certificates for nodes and clients
///
/// An existing CA is reused and never replaced. If you give a name that already has a certificate, that
/// certificate is replaced.
#[derive(Parser)]
#[command(after_help = STATUSES)]
struct Options {
    /// Directory for the certificates and keys. It is created if it does not exist
    #[arg(value_name = "FOLDER")]
    directory: PathBuf,

    /// Name of a node. Its certificate can both accept and make connections
    #[arg(value_name = "NODE")]
    nodes: Vec<String>,

    /// Name of a client. Its certificate can make connections, but cannot be used to run a node
    #[arg(long = "client", value_name = "NAME")]
    clients: Vec<String>,

    /// Number of days for which the certificates are valid
    #[arg(long, value_name = "N", default_value_t = 90,
        value_parser = clap::value_parser!(u64).range(1..=3650))]
    days: u64,
}

fn main() -> ExitCode {
    match create(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("{e}");
            ExitCode::FAILURE
        }
    }
}

fn create(options: &Options) -> io::Result<()> {
    std::fs::create_dir_all(&options.directory)?;
    let authority = Authority::in_directory(&options.directory)?;
    let until = SystemTime::now() + Duration::from_secs(options.days * 24 * 3600);
    for node in &options.nodes {
        authority.issue(node, Role::Node, until)?;
    }
    for client in &options.clients {
        authority.issue(client, Role::Client, until)?;
    }
    Ok(())
}
