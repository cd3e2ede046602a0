//! Talks to a running Redis server.

mod connection;
mod login;
mod tls;
mod url;
