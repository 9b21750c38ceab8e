//! The launcher of `mqadmin`.

fn main() -> std::process::ExitCode {
    trireme::launch("mqadmin")
}
