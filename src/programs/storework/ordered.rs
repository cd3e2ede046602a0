//! `Ordered`: prints the outputs that `--keep-order` has held back, in this worker or in a dead one.

use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use log::{error, warn};

use super::display::shown;
use super::output::{Printer, no_room};
use crate::base::error::Error;
use crate::client::work::{Inherited, Outages, Worker, values};

pub struct Ordered {
    worker: Arc<Worker>,
    printer: Arc<Printer>,
    /// The worker stops repeating its calls when it ends, and printing goes on after that.
    outages: Outages,
    /// The first error. Nothing is recorded as printed after it.
    error: Option<Error>,
    has_inherited: bool,
    is_complete: bool,
}

impl Ordered {
    pub fn new(worker: Arc<Worker>, printer: Arc<Printer>, max_outage: Duration) -> Ordered {
        Ordered {
            worker,
            printer,
            outages: Outages::new(max_outage),
            error: None,
            has_inherited: false,
            is_complete: true,
        }
    }

    /// Prints the outputs before the position `end`. After an error, it stops the worker.
    pub fn print_until(&mut self, end: usize) {
        if self.error.is_some() {
            return;
        }
        let (outputs, printer) = (&self.worker.job().outputs, &self.printer);
        let print = |inherited: Vec<Inherited>, end| {
            if !inherited.is_empty() && !replace(&mut self.has_inherited, true) {
                warn!("the output includes what another worker was holding back when it ended");
            }
            for Inherited {
                position,
                names,
                output,
            } in inherited
            {
                let file = tempfile::tempfile().map_err(no_room)?;
                if let Some(output) = outputs.fetch(&output, &file, &self.outages)? {
                    printer.print(position, &Vec::from_iter(values(&names)), output)?;
                } else {
                    error!(
                        "the output of {} was lost when its worker died",
                        shown(&names)
                    );
                    self.is_complete = false;
                }
            }
            printer.release(end)
        };
        if let Err(error) = self.worker.print_held(end, &self.outages, print) {
            self.error = Some(error);
            self.worker.stop();
        }
    }

    /// Returns the first error, or else true if no output was lost.
    pub fn outcome(&mut self) -> Result<bool, Error> {
        self.error.take().map_or(Ok(self.is_complete), Err)
    }
}
