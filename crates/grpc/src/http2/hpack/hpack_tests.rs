//! Source of the blocks: RFC 7541, appendix C.

use data_encoding::HEXLOWER_PERMISSIVE;
use proptest::prelude::*;

use super::*;

/// The fields of a block as lines, or the error.
fn read(decoder: &mut HpackDecoder<()>, block: &[u8]) -> Result<String, HpackError> {
    let mut lines = Vec::new();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    decoder.decode(block, |name, value, ()| lines.push(format!("{}: {}", text(name), text(value))))?;
    Ok(lines.join("\n"))
}

fn bytes(hex: &str) -> Vec<u8> {
    HEXLOWER_PERMISSIVE.decode(hex.replace(' ', "").as_bytes()).unwrap()
}

/// Blocks of one connection: the bytes, the fields, and the size of the table after them.
fn check(blocks: &[(&str, &str, usize)]) {
    let mut decoder = HpackDecoder::default();
    for (block, fields, size) in blocks {
        assert_eq!(read(&mut decoder, &bytes(block)).as_deref(), Ok(*fields));
        assert_eq!(decoder.table.size(), *size, "{fields}");
    }
}

#[test]
fn numbers_have_any_length() {
    assert_eq!(decode_integer(&mut &[0b0000_1010][..], 5), Ok(10));
    assert_eq!(decode_integer(&mut &[0b0001_1111, 0b1001_1010, 0b0000_1010][..], 5), Ok(1337));
    assert_eq!(decode_integer(&mut &[42][..], 8), Ok(42));
    assert_eq!(decode_integer(&mut &[0x1f, 0x80, 0x80, 0x80, 0x80, 0x80, 1][..], 5), Err(HpackError::Number));
    assert_eq!(decode_integer(&mut &[0x1f, 0x80][..], 5), Err(HpackError::Truncated));
}

#[test]
fn a_field_has_four_forms() {
    let custom = "400a 6375 7374 6f6d 2d6b 6579 0d63 7573 746f 6d2d 6865 6164 6572";
    check(&[(custom, "custom-key: custom-header", 55)]);
    check(&[("040c 2f73 616d 706c 652f 7061 7468", ":path: /sample/path", 0)]);
    check(&[("1008 7061 7373 776f 7264 0673 6563 7265 74", "password: secret", 0)]);
    check(&[("82", ":method: GET", 0)]);
}

const REQUESTS: [&str; 3] = [
    ":method: GET\n:scheme: http\n:path: /\n:authority: www.example.com",
    ":method: GET\n:scheme: http\n:path: /\n:authority: www.example.com\ncache-control: no-cache",
    ":method: GET\n:scheme: https\n:path: /index.html\n:authority: www.example.com\ncustom-key: custom-value",
];

#[test]
fn requests_use_the_fields_of_earlier_ones() {
    check(&[
        ("8286 8441 0f77 7777 2e65 7861 6d70 6c65 2e63 6f6d", REQUESTS[0], 57),
        ("8286 84be 5808 6e6f 2d63 6163 6865", REQUESTS[1], 110),
        ("8287 85bf 400a 6375 7374 6f6d 2d6b 6579 0c63 7573 746f 6d2d 7661 6c75 65", REQUESTS[2], 164),
    ]);
}

#[test]
fn texts_may_be_huffman_codes() {
    check(&[
        ("8286 8441 8cf1 e3c2 e5f2 3a6b a0ab 90f4 ff", REQUESTS[0], 57),
        ("8286 84be 5886 a8eb 1064 9cbf", REQUESTS[1], 110),
        ("8287 85bf 4088 25a8 49e9 5ba9 7d7f 8925 a849 e95b b8e8 b4bf", REQUESTS[2], 164),
    ]);
}

#[test]
fn a_small_table_evicts_the_oldest_fields() {
    let date = "date: Mon, 21 Oct 2013 20:13:21 GMT";
    let location = "location: https://www.example.com";
    check(&[
        // The table gets 256 bytes first, as in the appendix.
        (
            "3fe1 01 4882 6402 5885 aec3 771a 4b61 96d0 7abe 9410 54d4 44a8 2005 9504 0b81 66e0 82a6 2d1b ff6e 919d 29ad 1718 \
             63c7 8f0b 97c8 e9ae 82ae 43d3",
            &format!(":status: 302\ncache-control: private\n{date}\n{location}"),
            222,
        ),
        ("4883 640e ffc1 c0bf", &format!(":status: 307\ncache-control: private\n{date}\n{location}"), 222),
    ]);
}

#[test]
fn a_table_grows_to_its_limit_and_only_before_the_first_field() {
    let read = |block: &[u8]| read(&mut HpackDecoder::default(), block);
    assert_eq!(read(&[0x20, 0x3f, 0xe1, 0x1f, 0x82]).as_deref(), Ok(":method: GET"));
    assert_eq!(read(&[0x3f, 0xe2, 0x1f]), Err(HpackError::TableSize(4097)));
    assert_eq!(read(&[0x82, 0x20]), Err(HpackError::TableSize(0)));
    assert_eq!(read(&[0x80]), Err(HpackError::Index(0)));
    assert_eq!(read(&[0xbe]), Err(HpackError::Index(62)));
    assert_eq!(read(&[0x41, 5, b'a']), Err(HpackError::Truncated));
}

proptest! {
    #[test]
    fn random_bytes_do_not_panic(blocks: Vec<Vec<u8>>) {
        let mut decoder = HpackDecoder::default();
        for block in blocks {
            let _ = read(&mut decoder, &block);
            prop_assert!(decoder.table.size() <= TABLE_BYTES_MAX);
        }
    }
}
