//! `resolve --from` with the encodings and layouts in which editors and shells save a batch.

use serde_json::{Value, json};

use crate::support::{leave_unknown, offline, redis};

const RECEIPT: &str = "Zoë’s café, 注文 👩‍🔧 \u{fffd}";

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

#[tokio::test]
async fn every_encoding_and_layout_gives_the_same_results() {
    let (_server, engine, shell) = redis();
    let mut entries = Vec::new();
    for key in ["Zoë", "b"] {
        leave_unknown(&engine, "pay", key).await;
        let mut entry = shell.show(&format!("pay::{key}"));
        entry["completed"] = json!(RECEIPT);
        entries.push(entry);
    }
    let [a, b] = &entries[..] else { unreachable!() };
    let expected = ["pay::Zoë", "pay::b"].map(|id| json!([id, "ready", RECEIPT]));
    for layout in [
        format!("{a}\n{b}"),
        format!("\r\n{a}\r\n \r\n{b}\n\r\n"),
        format!("{a}\r{b}\r"),
        format!("{a:#}\n{b:#}\n"),
        format!("{:#}", json!([a, b])).replace('\n', "\r\n"),
        format!("{a}\n{b}\n").replace('ë', r"\u00eb"),
        // Concatenated files, with and without a final line break.
        format!("\u{feff}{a}\n\u{feff}{b}\n"),
        format!("\u{feff}{a}\u{feff}{b}"),
    ] {
        let marked = format!("\u{feff}{layout}");
        let [little_endian, big_endian] = [u16::to_le_bytes, u16::to_be_bytes].map(|unit| utf16(&marked, unit));
        for content in [layout.as_bytes(), marked.as_bytes(), &little_endian, &big_endian] {
            shell.write("file", content);
            let printed = shell.json("idem resolve --from file --dry-run");
            let summarize = |line: &Value| json!([line["id"], line["outcome"], line["result"]["value"]]);
            assert_eq!(printed.iter().map(summarize).collect::<Vec<_>>(), expected, "{layout}");
        }
    }
}

#[test]
fn a_form_that_cannot_be_read_is_rejected_with_its_line_and_cause() {
    let (_port, shell) = offline();
    let entry = r#"{"id":"pay::a","status":"unknown","fence":1,"completed":"Zoe"}"#;
    let text = format!("{entry}\n{entry}\n");
    let marked = utf16(&format!("\u{feff}{text}"), u16::to_le_bytes);
    let utf32 = format!("\u{feff}{text}").chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
    let encoding = |line| format!("unsupported text encoding on line {line}: save the file as UTF-8");
    for (content, expected) in [
        // Windows-1252
        ([text.as_bytes(), b"{\"completed\":\"Zo\xeb\"}"].concat(), encoding(3)),
        (utf16(&text, u16::to_le_bytes), encoding(1)),
        (marked[..marked.len() - 1].to_vec(), encoding(2)),
        // Half of a surrogate pair
        ([&marked[..], &[0x3d, 0xd8, b'"', 0]].concat(), encoding(3)),
        (utf32, encoding(1)),
        // Windows PowerShell's `>>` appends UTF-16 to a file in UTF-8.
        ([text.as_bytes(), &marked[2..]].concat(), encoding(3)),
        (format!("```json\n{text}```").into(), "line 1: invalid JSON at column 1: expected an object".into()),
        (format!("// checked\n{text}").into(), "line 1: invalid JSON at column 1: expected an object".into()),
        (text.replace(":1,", ":1.0,").into(), r#"line 1: "fence" must be a whole number"#.into()),
        (text.replace(":1,", r#":"1","#).into(), r#"line 1: "fence" must be a whole number"#.into()),
        ("\u{feff}{,}\n\u{feff}{,}".into(), "line 2: invalid JSON at column 2: key must be a string".into()),
    ] {
        shell.write("file", content);
        shell.prints(2, "idem resolve --from file --yes", &expected);
    }
}
