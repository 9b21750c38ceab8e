//! The launcher of `mqbench`.

fn main() -> std::process::ExitCode {
    trireme::launch("mqbench")
}
