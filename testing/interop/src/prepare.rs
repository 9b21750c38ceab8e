//! Builds what rows need: class paths, the compiled drivers, and our release binaries.
//!
//! Maven runs only when an artifact is missing or stale. Artifacts go to `testing/interop/java/target`, which git
//! ignores.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, ensure};

use crate::matrix::{GO, MatrixRow, RowPlan};
use crate::report::print_line;
use crate::server::Flavour;
use crate::{RunContext, grpc, proxy, suite};

/// The tools that go with a client: 4.9.8 was published as a client only.
fn tools_version(client: &str) -> &str {
    if client == "4.9.8" { "4.9.7" } else { client }
}

/// Builds and downloads what these rows need.
pub(crate) fn build_all(run: &RunContext, rows: &[MatrixRow], build: bool) -> anyhow::Result<()> {
    let mut clients = BTreeSet::new();
    let mut flavours = BTreeSet::new();
    let mut packages = BTreeSet::new();
    for row in rows {
        match row.plan {
            RowPlan::Filter { .. } | RowPlan::CheckMigration | RowPlan::Twin | RowPlan::RustClient { .. } => {
            }
            RowPlan::Streams(_) => compile(&run.root, "streams", row.client, &[])?,
            RowPlan::Suite { .. } => build_suite_driver(&run.root)?,
            RowPlan::Proxy { .. } => {
                fetch_class_path(&run.root, "proxy", proxy::VERSION)?;
                compile(&run.root, "simple", proxy::CLIENT, &[])?;
            }
            RowPlan::Grpc { .. } | RowPlan::Cluster(_)
                if [grpc::PYTHON, grpc::NODE, grpc::RUST].contains(&row.client) =>
            {
                grpc::install(&run.root, row.client)?;
            }
            RowPlan::Cluster(ref setup) => compile(&run.root, setup.java_project(), row.client, &[])?,
            RowPlan::Grpc { .. } => compile(&run.root, "simple", row.client, &[])?,
            _ => drop(clients.insert(row.client)),
        }
        packages.extend(row.packages(run.reference));
        flavours.extend(row.flavours(run.reference));
    }
    for client in clients {
        if client == GO { build_go_driver(&run.root)? } else { build_driver(&run.root, client)? }
    }
    for flavour in &flavours {
        if let Flavour::Java(version) = flavour {
            fetch_class_path(&run.root, "server", version)?;
        }
    }
    if packages.is_empty() || !build { Ok(()) } else { build_trireme(&run.root, &packages) }
}

fn build_trireme(root: &Path, packages: &BTreeSet<&str>) -> anyhow::Result<()> {
    print_line(&format!("building {packages:?} …"));
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["build", "--quiet", "--release"]).current_dir(root);
    for package in packages {
        command.args(["-p", package]);
    }
    run_checked(&mut command)
}

/// Downloads the jars of RocketMQ's servers or proxy.
fn fetch_class_path(root: &Path, name: &str, version: &str) -> anyhow::Result<()> {
    let pom = root.join("testing/interop/java").join(name).join("pom.xml");
    let artifact = target(root, &format!("{name}-{version}")).join("lib");
    if is_up_to_date(&artifact, std::slice::from_ref(&pom)) {
        return Ok(());
    }
    print_line(&format!("fetching RocketMQ's {name} {version} with Maven …"));
    maven(&pom, &[format!("-Drocketmq.version={version}"), "dependency:copy-dependencies".to_owned()])?;
    touch(&artifact)
}

fn build_driver(root: &Path, version: &str) -> anyhow::Result<()> {
    let tools = tools_version(version);
    compile(root, "driver", version, &[format!("-Drocketmq.tools.version={tools}")])
}

/// RocketMQ's own tests, and the class that connects them to our servers.
fn build_suite_driver(root: &Path) -> anyhow::Result<()> {
    compile(root, "suite", suite::VERSION, &[])
}

/// Compiles a program in `testing/interop/java` against this version of RocketMQ, unless that was done.
fn compile(root: &Path, name: &str, version: &str, extra: &[String]) -> anyhow::Result<()> {
    let project = root.join("testing/interop/java").join(name);
    let mut sources = list_files(&project.join("src"))?;
    sources.push(project.join("pom.xml"));
    let artifact = target(root, &format!("{name}-{version}")).join("made");
    if is_up_to_date(&artifact, &sources) {
        return Ok(());
    }
    print_line(&format!("compiling the {name} against RocketMQ {version} with Maven …"));
    let mut args = vec![format!("-Drocketmq.version={version}")];
    args.extend_from_slice(extra);
    args.extend(["dependency:copy-dependencies", "compiler:compile"].map(str::to_owned));
    maven(&project.join("pom.xml"), &args)?;
    std::fs::write(&artifact, version).with_context(|| format!("writing {}", artifact.display()))
}

/// Compiles the Go client's driver. The Go toolchain does its own caching.
fn build_go_driver(root: &Path) -> anyhow::Result<()> {
    print_line("compiling the driver of the Go client …");
    let mut command = Command::new("go");
    command.args(["build", "-o"]).arg(go_binary(root)).arg(".").current_dir(root.join("testing/interop/go"));
    run_checked(&mut command)
}

/// Where the compiled driver of the Go client is.
pub(crate) fn go_binary(root: &Path) -> PathBuf {
    target(root, "go").join("driver")
}

/// Whether there is a Go toolchain.
pub(crate) fn has_go() -> bool {
    Command::new("go").arg("version").output().is_ok_and(|output| output.status.success())
}

fn maven(pom: &Path, args: &[String]) -> anyhow::Result<()> {
    let mut command = Command::new("mvn");
    // The phase `validate` checks the versions of Java and Maven.
    command.args(["-q", "-B", "-f"]).arg(pom).arg("validate").args(args);
    run_checked(&mut command)
}

pub(crate) fn run_checked(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("running {command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?} failed:\n{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

fn target(root: &Path, name: &str) -> PathBuf {
    root.join("testing/interop/java/target").join(name)
}

fn is_up_to_date(artifact: &Path, sources: &[PathBuf]) -> bool {
    let Some(artifact) = modified(artifact) else { return false };
    sources.iter().all(|source| modified(source).is_some_and(|source| source <= artifact))
}

fn modified(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).and_then(|found| found.modified()).ok()
}

fn touch(directory: &Path) -> anyhow::Result<()> {
    let marker = directory.join(".made");
    std::fs::write(&marker, "")?;
    Ok(std::fs::remove_file(marker)?)
}

fn list_files(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(list_files(&path)?);
        } else {
            found.push(path);
        }
    }
    Ok(found)
}

/// Where cargo puts release binaries.
pub(crate) fn release_directory(root: &Path) -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    target.join("release")
}

/// The class path of a project that Maven has built.
pub(crate) fn class_path(root: &Path, name: &str) -> String {
    let artifact = target(root, name);
    format!("{}:{}/*", artifact.join("classes").display(), artifact.join("lib").display())
}

/// Creates a ROCKETMQ_HOME with the logging configuration that 4.9 requires.
pub(crate) fn rocketmq_home(directory: &Path) -> anyhow::Result<PathBuf> {
    let home = directory.join("home");
    std::fs::create_dir_all(home.join("conf"))?;
    let quiet = "<configuration><appender name=\"out\" class=\"ch.qos.logback.core.ConsoleAppender\"><encoder>\
                 <pattern>%d %p %t %m%n</pattern></encoder></appender>\
                 <root level=\"WARN\"><appender-ref ref=\"out\"/></root></configuration>";
    for name in ["broker", "namesrv", "tools"] {
        std::fs::write(home.join(format!("conf/logback_{name}.xml")), quiet)?;
    }
    Ok(home)
}

/// A `java` command for a short run on a small machine: a small heap, the C1 compiler only, and its home in
/// `directory`.
pub(crate) fn java(directory: &Path, home: &Path, heap: &str) -> Command {
    let mut command = Command::new("java");
    command
        .env("ROCKETMQ_HOME", home)
        .env("NAMESRV_ADDR", "")
        .env_remove("JAVA_TOOL_OPTIONS")
        .arg(format!("-Xmx{heap}"))
        .args(["-Xms64m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"])
        .args(["--add-opens=java.base/java.nio=ALL-UNNAMED", "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED"])
        .arg("--add-exports=java.base/jdk.internal.ref=ALL-UNNAMED")
        .arg(format!("-Duser.home={}", directory.display()))
        .arg(format!("-Drocketmq.home.dir={}", home.display()))
        .arg(format!("-Drocketmq.client.logRoot={}", directory.join("logs").display()));
    command
}
