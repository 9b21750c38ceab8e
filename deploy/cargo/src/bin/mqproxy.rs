//! The launcher of `mqproxy`.

fn main() -> std::process::ExitCode {
    trireme::launch("mqproxy")
}
