//! Search for the known name that is closest to a misspelled one.

/// Returns the name in `candidates` that `word` is most likely a misspelling of: a few letters missing, added, changed
/// or swapped.
pub fn find_nearest<'k>(word: &str, candidates: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    /// Maximum length of a word that is compared with the known names, in bytes. No name in a document is longer.
    const COMPARED_BYTES_MAX: usize = 64;
    if word.len() > COMPARED_BYTES_MAX {
        return None;
    }

    let word = word.to_lowercase();
    candidates
        .into_iter()
        .map(|name| (strsim::osa_distance(&word, &name.to_lowercase()), name))
        .filter(|(distance, name)| *distance <= (name.len() / 3).clamp(1, 3))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_words_are_suggested() {
        let names = ["weight", "address", "region", "id"];
        for (word, suggestion) in [
            ("weigth", Some("weight")),
            ("wight", Some("weight")),
            ("adress", Some("address")),
            ("Region", Some("region")),
            ("ip", Some("id")),
            ("colour", None),
            ("", None),
        ] {
            assert_eq!(find_nearest(word, names), suggestion, "{word}");
        }
        assert_eq!(find_nearest(&"x".repeat(100_000), names), None);
    }
}
