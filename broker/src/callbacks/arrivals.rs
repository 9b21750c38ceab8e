//! Passes each newly visible message to long polling, to the features that follow the log, and to the registration.
//!
//! Plain messages pass here too, so the features that do not follow the log are left out once, when the broker starts.

use std::sync::Arc;

use store::{Arrival, ArrivalListener, LightArrival};

use crate::feature::{Feature, OnArrival};
use crate::message::LongPolling;
use crate::topic::RegistrationBarrier;

/// The parts that follow the log.
pub(crate) struct Arrivals {
    /// Comes first: it gathers the answers to everything that arrives together, and its fence serves the others too.
    long_polling: Arc<LongPolling>,
    others: Box<[OnArrival]>,
    features: Box<[Arc<dyn Feature>]>,
    registration: Arc<RegistrationBarrier>,
}

impl Arrivals {
    pub(crate) fn new(
        long_polling: &Arc<LongPolling>,
        features: &[Arc<dyn Feature>],
        registration: Arc<RegistrationBarrier>,
    ) -> Self {
        let others = features.iter().filter_map(|feature| feature.on_arrival()).collect();
        Self { long_polling: Arc::clone(long_polling), others, features: features.into(), registration }
    }
}

impl ArrivalListener for Arrivals {
    fn arrived(&self, arrival: &Arrival<'_>) {
        self.long_polling.arrived(arrival);
        self.others.iter().for_each(|arrived| arrived(arrival));
        self.registration.note_message(arrival.physical_offset + u64::from(arrival.bytes));
    }

    fn light_arrived(&self, arrival: &LightArrival<'_>) {
        ArrivalListener::light_arrived(&*self.long_polling, arrival);
        self.features.iter().for_each(|feature| feature.light_arrived(arrival));
    }

    fn settled(&self) {
        self.long_polling.settled();
    }
}
