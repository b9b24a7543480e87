//! A pull scanner over JSON that an encoder wrote. It finds the ends of values, and does not validate those that it
//! skips.

use std::borrow::Cow;

/// The text is not JSON at the scanner's offset.
pub(super) struct Malformed;

/// A position in JSON text.
pub(super) struct Scanner<'a> {
    text: &'a [u8],
    pub(super) offset: usize,
}

/// The text between the quotes of a string.
#[derive(Clone, Copy, Default)]
pub(super) struct Quoted<'a> {
    text: &'a [u8],
    has_escapes: bool,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a [u8]) -> Self {
        Self { text, offset: 0 }
    }

    /// Skips whitespace and returns the byte after it; zero at the end.
    #[inline]
    pub(super) fn peek(&mut self) -> u8 {
        loop {
            match self.text.get(self.offset) {
                Some(..=b' ') => self.offset += 1,
                Some(byte) => return *byte,
                None => return 0,
            }
        }
    }

    /// Enters an object or array, and returns whether it has a first entry. Any other value is skipped as empty.
    #[inline]
    pub(super) fn enter(&mut self, open: u8, close: u8) -> Result<bool, Malformed> {
        if self.eat(open) { Ok(!self.eat(close)) } else { self.raw().map(|_| false) }
    }

    /// Whether another entry follows in the object or array; if not, leaves it.
    #[inline]
    pub(super) fn has_next(&mut self, close: u8) -> Result<bool, Malformed> {
        if self.eat(b',') { Ok(true) } else { self.expect(close).map(|()| false) }
    }

    /// Reads a key and its colon.
    #[inline]
    pub(super) fn key(&mut self) -> Result<Quoted<'a>, Malformed> {
        self.expect(b'"')?;
        let key = self.rest_of_string()?;
        self.expect(b':').map(|()| key)
    }

    /// Reads a string. Any other value is skipped as an empty one.
    #[inline]
    pub(super) fn string(&mut self) -> Result<Quoted<'a>, Malformed> {
        if self.eat(b'"') { self.rest_of_string() } else { self.raw().map(|_| Quoted::default()) }
    }

    /// Reads a number. Any other value, and one that does not fit, is skipped as zero.
    pub(super) fn number<T: std::str::FromStr + Default>(&mut self) -> Result<T, Malformed> {
        let text = str::from_utf8(self.raw()?).map_err(|_| Malformed)?;
        Ok(text.parse().unwrap_or_default())
    }

    /// Skips a value and returns its text.
    pub(super) fn raw(&mut self) -> Result<&'a [u8], Malformed> {
        let (first, start) = (self.peek(), self.offset);
        if matches!(first, b'"' | b'{' | b'[') {
            self.skip_delimited()?;
        } else {
            let is_literal = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.');
            self.offset += self.text[start..].iter().take_while(is_literal).count();
        }
        if self.offset == start { Err(Malformed) } else { Ok(&self.text[start..self.offset]) }
    }

    fn skip_delimited(&mut self) -> Result<(), Malformed> {
        let mut depth = 0_usize;
        loop {
            let byte = *self.text.get(self.offset).ok_or(Malformed)?;
            self.offset += 1;
            if byte == b'"' {
                self.rest_of_string()?;
            }
            // A bracket and its brace differ in this bit alone.
            depth = depth + usize::from(byte | 0x20 == b'{') - usize::from(byte | 0x20 == b'}');
            if depth == 0 {
                return Ok(());
            }
        }
    }

    #[inline(always)]
    fn rest_of_string(&mut self) -> Result<Quoted<'a>, Malformed> {
        let (start, mut end, mut has_escapes) = (self.offset, self.offset, false);
        loop {
            end += self.text.get(end..).and_then(find_quote_or_backslash).ok_or(Malformed)?;
            if self.text[end] == b'"' {
                self.offset = end + 1;
                return Ok(Quoted { text: &self.text[start..end], has_escapes });
            }
            (end, has_escapes) = (end + 2, true);
        }
    }

    #[inline]
    fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte;
        if is_next {
            self.offset += 1;
        }
        is_next
    }

    #[inline]
    fn expect(&mut self, byte: u8) -> Result<(), Malformed> {
        if self.eat(byte) { Ok(()) } else { Err(Malformed) }
    }
}

impl<'a> Quoted<'a> {
    /// The string's bytes. Allocates only if it has escapes.
    #[inline]
    pub(super) fn unescaped(self) -> Result<Cow<'a, [u8]>, Malformed> {
        if !self.has_escapes {
            return Ok(Cow::Borrowed(self.text));
        }
        let mut text = Vec::new();
        self.append_to(&mut text).map(|()| Cow::Owned(text))
    }

    /// Appends the string's bytes.
    #[inline]
    pub(super) fn append_to(self, out: &mut Vec<u8>) -> Result<(), Malformed> {
        let mut rest = self.text;
        while self.has_escapes
            && let Some(at) = find_quote_or_backslash(rest)
        {
            out.extend_from_slice(&rest[..at]);
            let (character, length) = unescape(&rest[at..]).ok_or(Malformed)?;
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            rest = &rest[at + length..];
        }
        out.extend_from_slice(rest);
        Ok(())
    }
}

/// Searches eight bytes at a time.
#[inline(always)]
fn find_quote_or_backslash(text: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::MAX / 0xff;
    let (words, rest) = text.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        let (quotes, backslashes) = (word ^ (ONES * b'"' as u64), word ^ (ONES * b'\\' as u64));
        // The lowest byte that keeps its high bit is the first zero byte of either word.
        let found = (quotes.wrapping_sub(ONES) | backslashes.wrapping_sub(ONES)) & !word & (ONES << 7);
        if found != 0 {
            return Some(index * 8 + found.trailing_zeros() as usize / 8);
        }
    }
    rest.iter().position(|byte| matches!(byte, b'"' | b'\\')).map(|at| words.len() * 8 + at)
}

/// The character and the length of the escape at the start of `text`. An unpaired surrogate is U+FFFD, as in Go.
fn unescape(text: &[u8]) -> Option<(char, usize)> {
    let code_unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
    };
    let character = match *text.get(1)? {
        byte @ (b'"' | b'\\' | b'/') => char::from(byte),
        b'b' => '\x08',
        b'f' => '\x0c',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        _ => {
            let decoded = char::decode_utf16([code_unit(0)?, code_unit(6).unwrap_or_default()]).next()?;
            let character = decoded.unwrap_or(char::REPLACEMENT_CHARACTER);
            return Some((character, 6 * character.len_utf16()));
        }
    };
    Some((character, 2))
}
