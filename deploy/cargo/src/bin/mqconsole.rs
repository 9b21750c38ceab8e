//! The launcher of `mqconsole`.

fn main() -> std::process::ExitCode {
    trireme::launch("mqconsole")
}
