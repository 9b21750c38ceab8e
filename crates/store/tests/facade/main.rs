//! Tests of the store's guarantees through its public API, on a disk that loses writes and fails.

mod appending;
mod background_work;
mod buffered_units;
mod cold_reads;
mod corrupt_files;
mod crashing;
mod failing_disk;
mod fast_close;
mod fixture;
mod full_disk;
mod key_scopes;
mod key_windows;
mod light_queues;
mod log_corruption;
mod power_cuts;
mod queue_corruption;
mod queue_file_size;
mod random_corruption;
mod reading;
mod record_checksums;
mod recovering;
mod replicated_log;
mod restarting;
mod retaining;
mod simulated;
mod verified_reads;
