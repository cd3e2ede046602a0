//! Tests that the consensus on membership is safe and makes progress. Its core runs here without threads or clocks.

mod cases;
mod cluster;
mod orders;
