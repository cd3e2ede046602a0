//! The baseline: a bare echo server without Thrift and without a store. It shows the best result that this
//! machine can reach with the same number of threads, connections and bytes.
//!
//! Like a store, the echo server runs in a separate process, which is a second instance of `storebench`. It reads
//! fixed-size requests and writes fixed-size replies, with one thread per connection.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;

use super::connection::{Answer, Connection, Opened, open};
use super::keys::KeyBytes;
use crate::base::error::Error;
use crate::base::location::Location;

/// The argument that makes `storebench` run the echo server; see [`serve`].
pub const SERVE: &str = "--serve-echo";

/// Prints the server's port, and serves until stdin is closed.
///
/// # Errors
/// No port is free, or there is no stdin.
pub fn serve() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    println!("{}", listener.local_addr()?.port());
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            thread::spawn(move || answer(stream));
        }
    });
    io::stdin().read_to_end(&mut Vec::new()).map(drop)
}

/// Serves one connection. The client first sends the size of its requests and the size of the replies.
fn answer(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut sizes = [[0; size_of::<usize>()]; 2];
    stream.read_exact(sizes.as_flattened_mut())?;
    let [mut request, reply] = sizes.map(|size| vec![0; usize::from_be_bytes(size)]);
    loop {
        stream.read_exact(&mut request)?;
        stream.write_all(&reply)?;
    }
}

/// An echo server in a child process, which is killed when this value is dropped.
pub struct EchoServer {
    process: Child,
    location: Location,
}

impl EchoServer {
    /// Starts the server.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start() -> io::Result<EchoServer> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(SERVE).stdin(Stdio::piped());
        let mut process = command.stdout(Stdio::piped()).spawn()?;
        let mut port = String::new();
        if let Some(stdout) = &mut process.stdout {
            BufReader::new(stdout).read_line(&mut port)?;
        }
        let location = format!("127.0.0.1:{}", port.trim()).parse();
        let location = location.map_err(io::Error::other)?;
        Ok(EchoServer { process, location })
    }

    /// Connects to the server, for requests and replies of these sizes.
    ///
    /// # Errors
    /// See [`open`].
    pub fn connect(&self, sizes: [usize; 2]) -> Opened {
        let mut stream = open(&self.location)?;
        let sent = stream.write_all(sizes.map(usize::to_be_bytes).as_flattened());
        sent.map_err(Error::Io)?;
        Ok(Box::new(Echo(stream, sizes.map(|size| vec![0; size]))))
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A connection to an echo server, with buffers for the request and the reply. It treats reads and writes alike.
struct Echo(TcpStream, [Vec<u8>; 2]);

impl Connection for Echo {
    fn read(&mut self, keys: &[KeyBytes], _value_size: usize) -> Answer {
        let Echo(stream, [request, reply]) = self;
        stream.write_all(request)?;
        stream.read_exact(reply)?;
        Ok(keys.len())
    }

    fn write(&mut self, keys: &[KeyBytes], value: &[u8]) -> Answer {
        self.read(keys, value.len())
    }
}
