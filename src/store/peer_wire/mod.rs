//! Encodes and decodes the messages that only nodes exchange.

mod rebalance;
