//! The launcher of `mqnamesrv`.

fn main() -> std::process::ExitCode {
    trireme::launch("mqnamesrv")
}
