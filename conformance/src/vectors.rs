//! A parser for the test vectors. `conformance/vectors/README.md` specifies the format.

/// One test vector, with its fields in file order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Vector<'a> {
    fields: Vec<(&'a str, &'a str)>,
}

impl<'a> Vector<'a> {
    /// Parses all vectors in the contents of a file.
    #[must_use]
    pub fn parse(text: &'a str) -> Vec<Self> {
        let mut vectors = vec![Self::default()];
        for line in text.lines() {
            let content = line.split('#').next().unwrap_or_default().trim();
            if let Some((field, value)) = content.split_once(':') {
                if let Some(vector) = vectors.last_mut() {
                    vector.fields.push((field.trim(), value.trim()));
                }
            } else if line.is_empty() {
                vectors.push(Self::default());
            }
        }
        vectors.retain(|vector| !vector.fields.is_empty());
        vectors
    }

    /// Returns all values of a field, in order.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &'a str> {
        self.fields.iter().filter(move |(field, _)| *field == name).map(|&(_, value)| value)
    }

    /// Returns the first value of a field, or an empty string if the field is absent.
    #[must_use]
    pub fn one(&self, name: &str) -> &'a str {
        self.all(name).next().unwrap_or_default()
    }

    /// Returns the decoded and concatenated `bytes` fields.
    #[must_use]
    pub fn stream(&self) -> Vec<u8> {
        self.all("bytes").flat_map(bytes).collect()
    }
}

/// Decodes pairs of hexadecimal digits, where `xx*N` repeats a byte N times. Ignores invalid input.
#[must_use]
pub fn bytes(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for word in text.split_whitespace() {
        let (digits, times) = word.split_once('*').unwrap_or((word, "1"));
        let times = times.parse().unwrap_or(0);
        for pair in digits.as_bytes().chunks(2) {
            let byte = std::str::from_utf8(pair).ok().and_then(|pair| u8::from_str_radix(pair, 16).ok());
            bytes.extend(byte.into_iter().flat_map(|byte| std::iter::repeat_n(byte, times)));
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_fields_and_repeated_bytes() {
        let text = "# a file\n\ncase: one # the first\nbytes: 41 05\nbytes: 0a*3 6b6c\nend: between\n\n# more\ncase: two\n";
        let vectors = Vector::parse(text);
        assert_eq!(vectors.len(), 2);
        assert_eq!(vectors[0].one("case"), "one");
        assert_eq!(vectors[0].stream(), b"A\x05\n\n\nkl");
        assert_eq!((vectors[0].one("end"), vectors[1].one("end")), ("between", ""));
    }
}
