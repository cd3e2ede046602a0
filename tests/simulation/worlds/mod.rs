//! The worlds. Each test is one, and runs under several seeds.

mod random;
mod simulator;
