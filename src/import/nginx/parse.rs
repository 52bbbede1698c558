//! Reads the syntax of nginx, and replaces each `include` by the directives of its files.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::str::Chars;
use std::sync::Arc;

use crate::TranslationError;
use crate::source::{Directive, SourceFiles, SourceLine};

/// Maximum number of blocks and includes inside each other.
const DEPTH_MAX: usize = 32;
/// The beginning of the line before each file in the output of `nginx -T`.
const DUMP_MARKER: &str = "# configuration file ";
/// The name that an `include` gets if its pattern matches no file. An `include` that stays has not been read.
pub(super) const EMPTY_INCLUDE: &str = "include (no files)";

/// The directives of a configuration.
pub(super) struct ParsedFiles {
    pub(super) directives: Vec<Directive>,
    /// The folder against which relative paths are resolved.
    pub(super) folder: PathBuf,
}

/// Returns true if a text is the output of `nginx -T`.
pub(crate) fn is_dump(text: &str) -> bool {
    let mut lines = text.lines().filter(|line| !line.starts_with("nginx: "));
    lines.next().is_some_and(|line| line.starts_with(DUMP_MARKER))
}

pub(super) fn parse(path: &Path, text: &str, files: &mut SourceFiles) -> Result<ParsedFiles, TranslationError> {
    let (path, text) = if is_dump(text) {
        let (main_path, dumped) = split_dump(text);
        let main_text = dumped.get(&main_path).cloned().unwrap_or_default();
        files.use_dump(dumped);
        (main_path, main_text)
    } else {
        (path.to_owned(), text.to_owned())
    };
    files.count(text.len())?;

    let folder = configuration_folder(&path, files);
    let mut reader = IncludeReader {
        open_files: vec![files.identity(&path)],
        files,
        folder: &folder,
    };
    let directives = reader.read_file(&path, &text, 0)?;
    Ok(ParsedFiles { directives, folder })
}

/// Returns the path of the first file in the output of `nginx -T`, and all files.
fn split_dump(text: &str) -> (PathBuf, BTreeMap<PathBuf, String>) {
    let mut files: Vec<(PathBuf, String)> = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with("nginx: ")) {
        let path = line.strip_prefix(DUMP_MARKER).and_then(|rest| rest.strip_suffix(':'));
        match (path, files.last_mut()) {
            (Some(path), _) => files.push((path.into(), String::new())),
            (None, Some((_, content))) => *content += &format!("{line}\n"),
            (None, None) => {}
        }
    }

    let main_path = files.first().map(|(path, _)| path.clone()).unwrap_or_default();
    (main_path, files.into_iter().collect())
}

/// Returns the folder of `nginx.conf`, which is above that of a file such as `sites-enabled/shop`.
fn configuration_folder(path: &Path, files: &SourceFiles) -> PathBuf {
    let own = path.parent().unwrap_or(Path::new(""));
    let mut candidates = own.ancestors().take(2);
    candidates
        .find(|folder| files.exists(&folder.join("nginx.conf")))
        .unwrap_or(own)
        .to_owned()
}

struct IncludeReader<'r> {
    files: &'r mut SourceFiles,
    folder: &'r Path,
    /// The files that include the current one, and that file itself.
    open_files: Vec<PathBuf>,
}

impl IncludeReader<'_> {
    fn read_file(&mut self, path: &Path, text: &str, depth: usize) -> Result<Vec<Directive>, TranslationError> {
        let mut lexer = Lexer {
            characters: text.chars().peekable(),
            place: SourceLine {
                file: Arc::from(path.display().to_string()),
                line: 1,
            },
        };
        self.read_block(&mut lexer, None, depth)
    }

    /// Reads directives up to the end of the block that `opener` has begun, or without one to the end of the file.
    fn read_block(
        &mut self,
        lexer: &mut Lexer<'_>,
        opener: Option<&SourceLine>,
        depth: usize,
    ) -> Result<Vec<Directive>, TranslationError> {
        if depth > DEPTH_MAX {
            return Err(TranslationError::syntax(
                &lexer.place,
                "blocks and includes are nested too deeply",
            ));
        }

        let mut directives = Vec::new();
        let mut words = Vec::new();
        let mut place = lexer.place.clone();
        loop {
            let (token, token_place) = lexer.next_token()?;
            if words.is_empty() {
                place = token_place;
            }

            match token {
                Token::Word(word) => words.push(word),
                Token::Semicolon | Token::Open if words.is_empty() => {
                    return Err(TranslationError::syntax(&place, "a ; or { has no directive before it"));
                }
                Token::Close | Token::End if !words.is_empty() => {
                    return Err(TranslationError::syntax(&place, "the directive does not end with ;"));
                }
                Token::Close if opener.is_none() => {
                    return Err(TranslationError::syntax(&place, "this } closes no block"));
                }
                Token::Close => return Ok(directives),
                Token::End => {
                    return match opener {
                        Some(opener) => Err(TranslationError::syntax(opener, "the block has no }")),
                        None => Ok(directives),
                    };
                }
                Token::Semicolon => {
                    let directive = Directive::new(std::mem::take(&mut words), place.clone());
                    if directive.name == "include" {
                        directives.extend(self.include(directive, depth)?);
                    } else {
                        directives.push(directive);
                    }
                }
                Token::Open => {
                    let mut block = Directive::new(std::mem::take(&mut words), place.clone());
                    block.is_block = true;
                    if block.name.ends_with("_by_lua_block") {
                        lexer.skip_lua(&place)?;
                    } else {
                        block.children = self.read_block(lexer, Some(&place), depth + 1)?;
                    }
                    directives.push(block);
                }
            }
        }
    }

    /// Returns the directives in the files of an `include`, and the `include` itself if one cannot be read.
    fn include(&mut self, mut include: Directive, depth: usize) -> Result<Vec<Directive>, TranslationError> {
        let pattern = self.folder.join(include.arg(0));
        let paths = if include.arg(0).contains(['?', '[']) {
            None
        } else if include.arg(0).contains('*') {
            self.files.count(0)?;
            self.files.expand(&pattern)
        } else {
            Some(vec![pattern.clone()])
        };
        let Some(paths) = paths else { return Ok(vec![include]) };
        if paths.is_empty() {
            // Without the folder, this is not the machine of nginx. Modules have no rules.
            let folder = pattern
                .ancestors()
                .find(|folder| !folder.as_os_str().as_encoded_bytes().contains(&b'*'));
            if folder.is_some_and(|folder| self.files.has_folder(folder)) || include.arg(0).contains("modules") {
                include.name = EMPTY_INCLUDE.to_owned();
            }
            return Ok(vec![include]);
        }

        let mut directives = Vec::new();
        for path in paths {
            let identity = self.files.identity(&path);
            if self.open_files.contains(&identity) {
                return Err(TranslationError::IncludeCircle(include.place));
            }
            let Some(text) = self.files.read_included(&path)? else {
                directives.push(include);
                break;
            };

            self.open_files.push(identity);
            directives.extend(self.read_file(&path, &text, depth + 1)?);
            self.open_files.pop();
        }
        Ok(directives)
    }
}

enum Token {
    Word(String),
    Semicolon,
    Open,
    Close,
    End,
}

struct Lexer<'t> {
    characters: Peekable<Chars<'t>>,
    place: SourceLine,
}

impl Lexer<'_> {
    fn next_character(&mut self) -> Option<char> {
        let character = self.characters.next()?;
        if character == '\n' {
            self.place.line += 1;
        }
        Some(character)
    }

    fn skip_line(&mut self) {
        while self.next_character().is_some_and(|character| character != '\n') {}
    }

    fn next_token(&mut self) -> Result<(Token, SourceLine), TranslationError> {
        loop {
            let place = self.place.clone();
            let token = match self.next_character() {
                None => Token::End,
                Some(' ' | '\t' | '\r' | '\n') => continue,
                Some('#') => {
                    self.skip_line();
                    continue;
                }
                Some(';') => Token::Semicolon,
                Some('{') => Token::Open,
                Some('}') => Token::Close,
                Some(quote @ ('"' | '\'')) => Token::Word(self.read_quoted(quote, &place)?),
                Some(first) => Token::Word(self.read_word(first)),
            };

            if matches!(&token, Token::Word(word) if word.contains(['\0', char::REPLACEMENT_CHARACTER])) {
                return Err(TranslationError::syntax(&place, "the text is not valid UTF-8"));
            }
            return Ok((token, place));
        }
    }

    fn read_word(&mut self, first: char) -> String {
        let mut word = String::new();
        let mut character = first;
        loop {
            self.append(character, &mut word);

            let begins_variable = character == '$';
            let is_in_word = |next: &char| !" \t\r\n;{".contains(*next) || (*next == '{' && begins_variable);
            match self.characters.next_if(is_in_word) {
                Some(next) => character = next,
                None => return word,
            }
        }
    }

    fn read_quoted(&mut self, quote: char, place: &SourceLine) -> Result<String, TranslationError> {
        let mut word = String::new();
        loop {
            match self.next_character() {
                None => return Err(TranslationError::syntax(place, "a quotation mark is not closed")),
                Some(character) if character == quote => break,
                Some(character) => self.append(character, &mut word),
            }
        }

        if self.characters.peek().is_some_and(|next| !" \t\r\n;{)".contains(*next)) {
            return Err(TranslationError::syntax(
                &self.place,
                "a text follows directly after a quotation mark",
            ));
        }
        Ok(word)
    }

    /// Appends a character of a word, together with the next one if it is a backslash.
    fn append(&mut self, character: char, word: &mut String) {
        if character != '\\' {
            return word.push(character);
        }
        match self.next_character() {
            Some(escaped @ ('"' | '\'' | '\\')) => word.push(escaped),
            Some('t') => word.push('\t'),
            Some('r') => word.push('\r'),
            Some('n') => word.push('\n'),
            other => word.extend(['\\'].into_iter().chain(other)),
        }
    }

    /// Skips Lua code up to the brace that ends its block.
    fn skip_lua(&mut self, opener: &SourceLine) -> Result<(), TranslationError> {
        let mut depth = 1;
        let mut quote = None;
        while depth > 0 {
            let character = self.next_character();
            match (
                character.ok_or_else(|| TranslationError::syntax(opener, "the block has no }"))?,
                quote,
            ) {
                ('\\', Some(_)) => drop(self.next_character()),
                (character, Some(open)) if character == open || character == '\n' => quote = None,
                (_, Some(_)) => {}
                (character @ ('"' | '\''), None) => quote = Some(character),
                ('-', None) if self.characters.peek() == Some(&'-') => self.skip_line(),
                ('{', None) => depth += 1,
                ('}', None) => depth -= 1,
                _ => {}
            }
        }
        Ok(())
    }
}
