//! The launcher of `mqbroker`.

fn main() -> std::process::ExitCode {
    trireme::launch("mqbroker")
}
