//! Passes each newly visible message to long polling and the features' listeners. A master's first message also triggers a
//! registration at the name servers. A *light* arrival is one in a light queue (RocketMQ's LMQ).
//!
//! This is the hot path, so features without a listener are filtered out at startup.

use std::sync::Arc;

use store::{Arrival, ArrivalListener, LightArrival};

use crate::consume::pull::LongPolling;
use crate::feature::{Feature, OnArrival};
use crate::metadata::topic::RegistrationBarrier;

pub(crate) struct ArrivalFanout {
    /// Called first: it batches the responses to messages that arrive together, and its memory fence covers the other
    /// listeners too.
    long_polling: Arc<LongPolling>,
    listeners: Box<[OnArrival]>,
    features: Box<[Arc<dyn Feature>]>,
    registration: Arc<RegistrationBarrier>,
}

impl ArrivalFanout {
    pub(crate) fn new(
        long_polling: &Arc<LongPolling>,
        features: &[Arc<dyn Feature>],
        registration: Arc<RegistrationBarrier>,
    ) -> Self {
        let listeners = features.iter().filter_map(|feature| feature.arrival_listener()).collect();
        Self { long_polling: Arc::clone(long_polling), listeners, features: features.into(), registration }
    }
}

impl ArrivalListener for ArrivalFanout {
    fn on_arrival(&self, arrival: &Arrival<'_>) {
        self.long_polling.on_arrival(arrival);
        self.listeners.iter().for_each(|listener| listener(arrival));
        self.registration.record_if_first_message(arrival.physical_offset + u64::from(arrival.bytes));
    }

    fn on_light_arrival(&self, arrival: &LightArrival<'_>) {
        ArrivalListener::on_light_arrival(&*self.long_polling, arrival);
        self.features.iter().for_each(|feature| feature.on_light_queue_arrival(arrival));
    }

    fn on_batch_end(&self) {
        self.long_polling.on_batch_end();
    }
}
