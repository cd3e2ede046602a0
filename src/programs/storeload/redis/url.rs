//! `Url`: the address of a Redis server. No error quotes any part of it, because a typo can put the password anywhere.

use percent_encoding::percent_decode_str;

use crate::base::error::Error;
use crate::base::location::Location;

const DEFAULT_PORT: u16 = 6379;

pub(super) struct Url {
    pub has_tls: bool,
    /// The words before the `@`: none, or the user and the password, or one word that may be either.
    pub login: Vec<Vec<u8>>,
    pub location: Location,
    pub database: Option<u32>,
}

impl Url {
    pub fn parse(text: &str) -> Result<Url, Error> {
        let bad = |why| {
            Error::Usage(format!(
                "the URL {why}: write redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS"
            ))
        };
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let has_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(bad("has an unknown scheme")),
        };
        if rest.contains('?') {
            return Err(bad("cannot have a query (a ? in a password is %3F)"));
        }
        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => {
                let decode = |word| percent_decode_str(word).collect();
                (login.splitn(2, ':').map(decode).collect(), rest)
            }
            None => (Vec::new(), rest),
        };
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        let location = if address.contains(':') && !address.ends_with(']') {
            address.parse()
        } else {
            format!("{address}:{DEFAULT_PORT}").parse()
        };
        let location = location.map_err(|_| bad("has no valid host and port"))?;
        let database = match path.trim_end_matches('/') {
            "" => None,
            number => Some(number.parse().map_err(|_| bad("has no valid database"))?),
        };
        Ok(Url {
            has_tls,
            login,
            location,
            database,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_but_the_host_is_optional() {
        for (text, login, location, database) in [
            ("redis://host", "", "host:6379", None),
            ("REDISS://[::1]/", "", "::1:6379", None),
            ("valkey://:a%3Fb@[::1]:7/2", " a?b", "::1:7", Some(2)),
            (
                "redis://me:a/b@c:d@host/0",
                "me a/b@c:d",
                "host:6379",
                Some(0),
            ),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!(url.login.join(&b' '), login.as_bytes());
            assert_eq!((url.location.name(), url.database), (location, database));
        }
    }

    #[test]
    fn no_error_shows_a_misplaced_password() {
        for text in [
            "redis://me:secret",
            "redis://host/secret",
            "redis://host?password=a@secret",
            "reds://:secret@host",
        ] {
            let error = Url::parse(text).err().unwrap().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
