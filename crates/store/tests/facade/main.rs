//! The store through its facade, on a disk that forgets and fails: what is promised, kept.

mod appending;
mod buffered_units;
mod cold_reads;
mod crashing;
mod damaged_files;
mod failing_disk;
mod full_disk;
mod key_scopes;
mod key_windows;
mod light_queues;
mod living;
mod log_damage;
mod modes;
mod power_cuts;
mod queue_damage;
mod queue_file_size;
mod random_damage;
mod reading;
mod record_checksums;
mod recovering;
mod restarting;
mod retaining;
mod rig;
mod short_close;
mod simulated;
mod verified_reads;
