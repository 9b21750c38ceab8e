//! The addresses of name servers, as `-n` and `NAMESRV_ADDR` list them.

/// Source: RocketMQ `NamesrvStartup`.
const DEFAULT_PORT: u16 = 9876;

/// Splits a list at `;` or `,`. A bare host gets the default port.
pub fn addresses(list: &str) -> Vec<String> {
    let with_port = |word: &str| {
        // A bare number is a mistake, which resolvers would parse as an IP address.
        let is_host = word.ends_with(']') || !(word.contains(':') || word.parse::<u64>().is_ok());
        if is_host { format!("{word}:{DEFAULT_PORT}") } else { word.to_owned() }
    };
    list.split([';', ',']).map(str::trim).filter(|word| !word.is_empty()).map(with_port).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_alone_gets_the_default_port() {
        assert_eq!(
            addresses("localhost; a:1,[::1];[::1]:2;20;"),
            ["localhost:9876", "a:1", "[::1]:9876", "[::1]:2", "20"]
        );
    }
}
