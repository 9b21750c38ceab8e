//! `mqbench`: the load generator. The code is in the library, because `mqlocal` embeds it too.

fn main() -> anyhow::Result<()> {
    bench::run_program()
}
