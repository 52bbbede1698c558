//! Text files as editors, spreadsheets and word processors save them.

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF16_LE_MARK: &[u8] = b"\xff\xfe";
const UTF16_BE_MARK: &[u8] = b"\xfe\xff";

/// Returns a text file in the forms in which editors save it, each with its name.
pub fn saved_forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let utf16 = |mark: &[u8], bytes: fn(u16) -> [u8; 2]| {
        [mark, &text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>()].concat()
    };
    let crlf = text.replace('\n', "\r\n");
    vec![
        ("UTF-8", text.as_bytes().to_vec()),
        ("UTF-8 with a mark", [UTF8_MARK, text.as_bytes()].concat()),
        ("CRLF", crlf.clone().into_bytes()),
        ("CRLF with a mark", [UTF8_MARK, crlf.as_bytes()].concat()),
        ("UTF-16 LE", utf16(UTF16_LE_MARK, u16::to_le_bytes)),
        ("UTF-16 BE", utf16(UTF16_BE_MARK, u16::to_be_bytes)),
        ("no newline at the end", text.trim_end().as_bytes().to_vec()),
    ]
}

/// Returns a text file in the forms in which it is no longer plain text, each with its name.
pub fn damaged_forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let csv = |separator: &str, end: &str| -> String {
        let cell = |cell: &str| {
            if cell.contains(['"', ',', ';']) {
                format!("\"{}\"", cell.replace('"', "\"\""))
            } else {
                cell.to_owned()
            }
        };
        let line = |line: &str| line.split(separator).map(cell).collect::<Vec<_>>().join(separator) + end + "\r\n";
        text.lines().map(line).collect()
    };
    let quoted = |line: &str| format!("\"{}\"\r\n", line.replace('"', "\"\""));
    let tabs = csv("\t", "")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect::<Vec<u8>>();
    let rich_text = text
        .replace('\\', "\\\\")
        .replace('{', "\\{")
        .replace('}', "\\}")
        .replace('\n', "\\\n");
    let page = text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;");
    vec![
        ("CSV", csv("\t", "").into_bytes()),
        ("CSV, split at commas", csv(",", ",,").into_bytes()),
        ("CSV with semicolons", csv(";", ";").into_bytes()),
        (
            "CSV with all cells in quotes",
            text.lines().map(quoted).collect::<String>().into_bytes(),
        ),
        ("CSV in UTF-16 with tabs", [UTF16_LE_MARK, &tabs].concat()),
        (
            "RTF",
            format!("{{\\rtf1\\ansi\\ansicpg1252\n\\f0\\fs24 {rich_text}}}").into_bytes(),
        ),
        (
            "HTML",
            format!("<!DOCTYPE html>\n<html>\n<body><pre>{page}</pre></body>\n</html>\n").into_bytes(),
        ),
        (
            "a word processor",
            b"PK\x03\x04\x14\0\x06\0\x08\0\0\0!\0\xdf\xa4\xd2l[Content_Types].xml".to_vec(),
        ),
    ]
}
