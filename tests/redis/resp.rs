//! A small Redis client that shows every reply as one line of text.

use std::io::{self, BufRead, BufReader, Read, Write};

/// One connection.
pub struct Resp<S>(pub BufReader<S>);

/// Returns the command that runs a script. `rest` starts with the number of keys.
pub fn eval(script: &str, rest: &str) -> String {
    format!("EVAL {} {rest}", script.replace(' ', "␣"))
}

/// Encodes a command whose words are separated by single spaces. A space within a word is written as `␣`.
pub fn encode(command: &str) -> Vec<u8> {
    let words: Vec<&str> = command.split(' ').collect();
    let mut request = format!("*{}\r\n", words.len());
    for word in words {
        let word = word.replace('␣', " ");
        request += &format!("${}\r\n{word}\r\n", word.len());
    }
    request.into()
}

impl<S: Read + Write> Resp<S> {
    pub fn new(stream: S) -> Resp<S> {
        Resp(BufReader::new(stream))
    }

    pub fn try_call(&mut self, command: &str) -> io::Result<String> {
        self.0.get_mut().write_all(&encode(command))?;
        self.receive()
    }

    #[track_caller]
    pub fn call(&mut self, command: &str) -> String {
        self.try_call(command).unwrap()
    }

    /// Sends all commands before it reads the first reply.
    #[track_caller]
    pub fn pipeline(&mut self, commands: &[impl AsRef<str>]) -> Vec<String> {
        let requests = commands.iter().map(|command| encode(command.as_ref()));
        let requests = requests.collect::<Vec<_>>().concat();
        self.0.get_mut().write_all(&requests).unwrap();
        commands.iter().map(|_| self.receive().unwrap()).collect()
    }

    /// Reads a reply. A string is shown as `"text`, an array as `[a, b]`, a map as `%[a, b]`, and a line as it is.
    pub fn receive(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let line = line.strip_suffix("\r\n");
        let line = line.ok_or(io::ErrorKind::UnexpectedEof)?;
        let (marker, length) = line.split_at(1);
        match (marker, length.parse::<usize>()) {
            ("$" | "=", Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes)?;
                Ok(format!("\"{}", String::from_utf8_lossy(&bytes[..length])))
            }
            ("*" | "%" | "~" | ">", Ok(length)) => {
                let count = if marker == "%" { 2 * length } else { length };
                let items: io::Result<Vec<_>> = (0..count).map(|_| self.receive()).collect();
                let marker = marker.trim_start_matches('*');
                Ok(format!("{marker}[{}]", items?.join(", ")))
            }
            _ => Ok(line.to_owned()),
        }
    }
}
