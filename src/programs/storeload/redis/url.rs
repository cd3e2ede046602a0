//! `Url`: the address of a Redis server. No error quotes any part of it, because a typo can put the password anywhere.

use log::warn;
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

fn bad(why: &str) -> Error {
    Error::Usage(format!(
        "the URL {why}: write redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS"
    ))
}

fn decode(word: &str) -> Vec<u8> {
    percent_decode_str(word).collect()
}

impl Url {
    pub fn parse(text: &str) -> Result<Url, Error> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let has_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(bad("has an unknown scheme")),
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        if query.contains('@') {
            return Err(bad(
                "has an @ after a ? (in a password, they are %40 and %3F)",
            ));
        }
        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => (login.splitn(2, ':').map(decode).collect(), rest),
            None => (Vec::new(), rest),
        };
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        let location = if address.contains(':') && !address.ends_with(']') {
            address.parse()
        } else {
            format!("{address}:{DEFAULT_PORT}").parse()
        };
        let location = location.map_err(|_| bad("has no valid host and port"))?;
        let mut url = Url {
            has_tls,
            login,
            location,
            database: None,
        };
        match path.trim_end_matches('/') {
            "" => (),
            number => url.set_database(number)?,
        }
        url.apply_query(query)?;
        Ok(url)
    }

    fn set_database(&mut self, number: &str) -> Result<(), Error> {
        let number = number.parse().map_err(|_| bad("has no valid database"))?;
        if *self.database.get_or_insert(number) != number {
            return Err(bad("names two databases"));
        }
        Ok(())
    }

    /// A URL often comes from the settings of an application, with options that only its library knows.
    fn apply_query(&mut self, query: &str) -> Result<(), Error> {
        let mut has_others = false;
        for parameter in query.split_terminator('&') {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            match name.to_ascii_lowercase().as_str() {
                "db" | "database" => self.set_database(value)?,
                "ssl" | "tls" => {
                    self.has_tls |= value != "0" && !value.eq_ignore_ascii_case("false")
                }
                name @ ("username" | "password") => {
                    // Beside the name of a user, a single word is the password.
                    if name == "username" && self.login.len() == 1 {
                        self.login.insert(0, Vec::new());
                    }
                    self.login.resize(2, Vec::new());
                    self.login[usize::from(name == "password")] = decode(value);
                }
                _ => has_others = true,
            }
        }
        if has_others {
            warn!(
                "the parameters of the URL are ignored, except for db, username, password and ssl"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_but_the_host_is_optional() {
        for (text, login, location, database) in [
            ("redis://host", "", "host:6379", None),
            (
                "redis://host?db=2&socket_timeout=5",
                "",
                "host:6379",
                Some(2),
            ),
            (
                "redis://me@host/2?password=a%40b&database=2",
                "me a@b",
                "host:6379",
                Some(2),
            ),
            (
                "redis://host/?password=a&username=me",
                "me a",
                "host:6379",
                None,
            ),
            ("redis://a@host?username=me", "me a", "host:6379", None),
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
            "redis://secret?x@host",
            "redis://host?db=secret",
            "redis://:secret@host/1?db=2",
            "reds://:secret@host",
        ] {
            let error = Url::parse(text).err().unwrap().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
