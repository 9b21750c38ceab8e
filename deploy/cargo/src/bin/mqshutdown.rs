//! The launcher of `mqshutdown`.

fn main() -> std::process::ExitCode {
    trireme::launch("mqshutdown")
}
