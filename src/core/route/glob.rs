//! Matches patterns in which `*` stands for any number of bytes.

/// Returns whether `text` matches `pattern`. Takes at most as many steps as the product of both lengths; patterns have
/// few stars.
pub fn matches_pattern(pattern: &[u8], text: &[u8], ignore_case: bool) -> bool {
    let same = |a: u8, b: u8| a == b || (ignore_case && a.eq_ignore_ascii_case(&b));
    let mut pattern_index = 0;
    let mut text_index = 0;
    // Position of the last star, and the position in the text up to which it matches. On a mismatch the star takes one
    // more byte.
    let mut last_star: Option<(usize, usize)> = None;

    while text_index < text.len() {
        match pattern.get(pattern_index) {
            Some(b'*') => {
                last_star = Some((pattern_index, text_index));
                pattern_index += 1;
            }
            Some(&byte) if same(byte, text[text_index]) => {
                pattern_index += 1;
                text_index += 1;
            }
            _ => {
                let Some((star_index, star_match_end)) = last_star else {
                    return false;
                };
                pattern_index = star_index + 1;
                text_index = star_match_end + 1;
                last_star = Some((star_index, text_index));
            }
        }
    }

    pattern[pattern_index..].iter().all(|&byte| byte == b'*')
}

/// Returns whether every text that matches `narrower` also matches `wider`.
pub(super) fn covers(wider: &[u8], narrower: &[u8], ignore_case: bool) -> bool {
    // A star is no ordinary character of `wider`, so a star in `narrower` can only match a star there, which matches
    // any text.
    matches_pattern(wider, narrower, ignore_case)
}

/// Returns whether any text matches both patterns.
pub(super) fn overlap(a: &[u8], b: &[u8]) -> bool {
    match (around_stars(a), around_stars(b)) {
        // Only the ends have to be compatible: the stars of each pattern match the middle part of the other one.
        (Some((begin, end)), Some((other_begin, other_end))) => {
            (begin.starts_with(other_begin) || other_begin.starts_with(begin))
                && (end.ends_with(other_end) || other_end.ends_with(end))
        }
        _ => matches_pattern(a, b, false) || matches_pattern(b, a, false),
    }
}

/// Returns the text before the first star and the text after the last one; `None` if there is no star.
fn around_stars(pattern: &[u8]) -> Option<(&[u8], &[u8])> {
    let first = memchr::memchr(b'*', pattern)?;
    let last = memchr::memrchr(b'*', pattern)?;
    Some((&pattern[..first], &pattern[last + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_matches_any_number_of_bytes() {
        for (pattern, text, is_match) in [
            ("", "", true),
            ("", "a", false),
            ("a", "a", true),
            ("a", "A", false),
            ("*", "", true),
            ("*", "abc", true),
            ("a*c", "ac", true),
            ("a*c", "abbc", true),
            ("a*c", "abcd", false),
            ("*.example.com", "a.b.example.com", true),
            ("*.example.com", "example.com", false),
            ("a*b*c", "a1b2b3c", true),
            ("a*b*c", "a1c", false),
            ("**a", "bba", true),
        ] {
            assert_eq!(
                matches_pattern(pattern.as_bytes(), text.as_bytes(), false),
                is_match,
                "{pattern} {text}"
            );
        }
        assert!(matches_pattern(b"WebSocket", b"websocket", true));
    }

    #[test]
    fn patterns_are_compared_by_the_texts_that_they_match() {
        for (wider, narrower, is_covered) in [
            ("/app/*", "/app/auth/*", true),
            ("/app/*", "/app/*/x", true),
            ("/app/*", "/app/", true),
            ("/app/*", "/app", false),
            ("/app/auth/*", "/app/*", false),
            ("/*/x", "/a/*/x", true),
            ("/*/x", "/a/*", false),
            ("/a", "/a", true),
        ] {
            assert_eq!(
                covers(wider.as_bytes(), narrower.as_bytes(), false),
                is_covered,
                "{wider} {narrower}"
            );
        }
        for (a, b, overlaps) in [
            ("/a/*", "/*/b", true),
            ("/a/*", "/b/*", false),
            ("*.a.example", "*.b.example", false),
            ("*.example", "a.*", true),
            ("/a/*", "/a/b", true),
            ("/a", "/b", false),
        ] {
            assert_eq!(overlap(a.as_bytes(), b.as_bytes()), overlaps, "{a} {b}");
            assert_eq!(overlap(b.as_bytes(), a.as_bytes()), overlaps, "{b} {a}");
        }
    }

    proptest::proptest! {
        #[test]
        fn comparisons_agree_with_matches_of_any_text(
            one in "[ab*]{0,5}",
            other in "[ab*]{0,5}",
            text in "[abc]{0,8}",
        ) {
            let [of_one, of_other] = [&one, &other].map(|pattern| matches_pattern(pattern.as_bytes(), text.as_bytes(), false));
            proptest::prop_assert!(!covers(one.as_bytes(), other.as_bytes(), false) || !of_other || of_one);
            proptest::prop_assert!(overlap(one.as_bytes(), other.as_bytes()) || !(of_one && of_other));
        }

        #[test]
        fn matches_are_the_same_as_with_a_recursive_definition(pattern in "[ab*]{0,8}", text in "[ab]{0,10}") {
            fn plain(pattern: &[u8], text: &[u8]) -> bool {
                match pattern.split_first() {
                    None => text.is_empty(),
                    Some((b'*', rest)) => (0..=text.len()).any(|length| plain(rest, &text[length..])),
                    Some((byte, rest)) => text.split_first().is_some_and(|(first, more)| first == byte && plain(rest, more)),
                }
            }
            proptest::prop_assert_eq!(matches_pattern(pattern.as_bytes(), text.as_bytes(), false), plain(pattern.as_bytes(), text.as_bytes()));
        }
    }
}
