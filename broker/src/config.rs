//! Re-exports the broker's configuration, which is the crate `config`.

pub use ::config::*;
use daemon::Properties;

const NAMESRV_VARIABLE: &str = "NAMESRV_ADDR";

/// Sets `namesrvAddr`. The command line `option` takes precedence over the file, and the file over the environment.
pub(crate) fn add_name_servers(properties: &mut Properties, option: Option<&str>) {
    let with_ports = |list: &str| protocol::name_servers::addresses(list).join(";");
    if let Some(addresses) = option {
        properties.insert("namesrvAddr", with_ports(addresses));
    } else if properties.get("namesrvAddr").is_none()
        && let Ok(addresses) = std::env::var(NAMESRV_VARIABLE)
    {
        properties.insert("namesrvAddr", with_ports(&addresses));
    }
}
