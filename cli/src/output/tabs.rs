//! Text with tab stops that fit it: a column is as wide as its widest cell among neighbouring lines
//! that have the column at all (elastic tab stops).

use std::io::Write;

use tabwriter::TabWriter;

/// Lines up a text whose cells end in tabs.
pub(crate) fn align(text: &str) -> String {
    let mut writer = TabWriter::new(Vec::new()).minwidth(0).padding(2);
    writer.write_all(text.as_bytes()).expect("writing to memory cannot fail");
    String::from_utf8_lossy(&writer.into_inner().expect("writing to memory cannot fail")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_lines_share_their_columns() {
        assert_eq!(
            align("Name:\tweb\nNamespace:\tdefault\nContainers:\n  c:\n    Image:\tx\n"),
            "Name:       web\nNamespace:  default\nContainers:\n  c:\n    Image:  x\n"
        );
    }
}
