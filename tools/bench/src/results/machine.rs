//! Describes the machine that generated the load, since results from different machines are not comparable.

use std::fs::read_to_string;

use serde::{Deserialize, Serialize};

/// Kernel, processor and memory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) kernel: String,
    pub(crate) cpu: String,
    pub(crate) cores: u32,
    pub(crate) memory_bytes: u64,
}

impl Machine {
    /// Detects this machine. Unavailable values stay empty.
    pub(crate) fn detect() -> Self {
        let read = |path: &str| read_to_string(path).unwrap_or_default();
        let cores = std::thread::available_parallelism().map_or(0, |cores| cores.get() as u32);
        Self::parse(
            &read("/proc/sys/kernel/osrelease"),
            &read("/proc/cpuinfo"),
            &read("/proc/meminfo"),
            cores,
        )
    }

    fn parse(release: &str, cpus: &str, memory: &str, cores: u32) -> Self {
        let value = |text: &str, name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)?.trim_start().strip_prefix(':'));
            line.unwrap_or_default().trim().to_owned()
        };
        let kib = value(memory, "MemTotal").trim_end_matches(" kB").parse().unwrap_or(0_u64);
        let kernel = format!("{} {}", std::env::consts::OS, release.trim()).trim().to_owned();
        Self { kernel, cpu: value(cpus, "model name"), cores, memory_bytes: kib * 1024 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_is_read_from_what_linux_shows() {
        let cpus = "processor\t: 0\nmodel name\t: Some CPU @ 2.5GHz\n\nprocessor\t: 1\nmodel name\t: Some CPU @ 2.5GHz\n";
        let machine = Machine::parse("6.1.0\n", cpus, "MemTotal:       1024 kB\nMemFree: 1 kB\n", 2);
        assert_eq!((machine.cpu.as_str(), machine.memory_bytes), ("Some CPU @ 2.5GHz", 1 << 20));
        assert!(machine.kernel.ends_with(" 6.1.0"));
        assert_eq!(Machine::parse("", "", "", 1).memory_bytes, 0);
    }
}
