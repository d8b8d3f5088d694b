//! Whether a shell still needs a lock after it has acquired it, judged by the text that it
//! executes.
//!
//! `sh -c 'lockctl acquire a'` ends as soon as it has the lock. So the lock must belong to the
//! program that called the shell, not to the shell. This module parses only as much of the shell
//! language as that decision needs. If it is unsure, it assumes that the shell still needs the
//! lock.

/// Commands that do not use a lock: they only report, choose what runs next, or end the shell.
const WITHOUT_WORK: [&str; 17] = [
    ":", "[", "case", "cat", "date", "echo", "exit", "export", "false", "for", "local", "logger", "printf", "return",
    "tee", "test", "true",
];
/// Commands that do not use a lock if they read the output of the call.
const FILTERS: [&str; 8] = ["awk", "cut", "grep", "head", "jq", "sed", "tail", "tr"];

#[derive(Clone, Debug, PartialEq, Eq)]
enum Token {
    Word(String),
    /// `;`, `&`, `&&` or a new line.
    Next,
    /// `|`.
    Pipe,
    /// `||`: the next command runs only after a failure.
    Or,
    /// `;;`: the end of a branch of `case`.
    BranchEnd,
    /// `(`, `$(` or an opening backtick.
    Open,
    /// `)` or a closing backtick.
    Close,
}

/// Whether the text calls a command that acquires a lock. Such a command has a word that contains
/// one of `marks`: "acquire", or the name of a script that acquires.
pub(crate) fn calls(text: &str, marks: &[String]) -> bool {
    works_after_call(text, marks).is_some()
}

/// Whether the text has a call as in [`calls`], and runs no command after the last such call that
/// can need the lock.
pub(crate) fn ends_after_call(text: &str, marks: &[String]) -> bool {
    works_after_call(text, marks) == Some(false)
}

/// Returns `None` if the text has no call.
fn works_after_call(text: &str, marks: &[String]) -> Option<bool> {
    let tokens = tokens(text);
    let mut reader = Reader { marks, ..Reader::default() };
    for (at, token) in tokens.iter().enumerate() {
        match token {
            Token::Word(word) => reader.on_word(word, &tokens[..at]),
            operator => reader.on_operator(operator),
        }
    }
    reader.works
}

/// Follows the commands of a text, and assumes that each call succeeds.
#[derive(Default)]
struct Reader<'a> {
    marks: &'a [String],
    /// Whether a command can need the lock of the last call. `None` before the first call.
    works: Option<bool>,
    /// Name of the current command.
    command: Option<&'a str>,
    /// Commands that continue after the current substitution.
    outer: Vec<Option<&'a str>>,
    blocks: Vec<Block<'a>>,
    /// Functions that end after a call. Their names count as calls.
    functions: Vec<&'a str>,
    /// Whether the last command counts as successful, if it was a call. It does not after `!`.
    call_status: Option<bool>,
    /// The current command was counted as work.
    is_work: bool,
    /// The current command follows `!`.
    is_negated: bool,
    /// The current command follows `|`.
    is_piped: bool,
    /// The current command runs only after a failure.
    is_alternative: bool,
}

/// An `if`, a `case`, a loop or a pair of braces around the current command.
#[derive(Default)]
struct Block<'a> {
    /// The word that begins it.
    keyword: &'a str,
    /// Name of the function whose body it is.
    function: Option<&'a str>,
    has_call: bool,
    /// Number of its commands that can need a lock.
    work_count: usize,
    /// The last call shows which branch runs: it is the condition, or it is in a branch.
    is_decided: bool,
    /// The current branch does not run after the last call.
    is_skipped: bool,
}

impl<'a> Reader<'a> {
    fn on_operator(&mut self, operator: &Token) {
        match operator {
            Token::Open => {
                self.outer.push(self.command.take());
                self.is_work = false;
            }
            // The command around a substitution runs after it.
            Token::Close => {
                self.command = self.outer.pop().flatten();
                if let Some(command) = self.command {
                    self.on_command(command);
                }
            }
            separator => {
                (self.command, self.is_work, self.is_negated) = (None, false, false);
                self.is_piped = *separator == Token::Pipe;
                self.is_alternative = *separator == Token::Or && self.call_status != Some(false);
                if let (Token::BranchEnd, Some(block)) = (separator, self.blocks.last_mut()) {
                    block.is_skipped = block.has_call;
                }
            }
        }
    }

    fn on_word(&mut self, word: &'a str, before: &'a [Token]) {
        // The body of a function follows its parentheses.
        if before.ends_with(&[Token::Open, Token::Close]) {
            self.command = None;
        }
        let begins = self.command.is_none() && !self.on_keyword(word, before) && !is_assignment(word);
        if begins {
            self.command = Some(word);
        }
        // A report such as `echo "cannot acquire"` is no call.
        let is_report = self.command.is_some_and(|command| WITHOUT_WORK.contains(&command));
        let is_marked = !is_report && self.marks.iter().any(|mark| word.contains(mark));
        if is_marked || begins && self.functions.contains(&word) {
            // The word can itself be shell text, as for `eval`.
            self.on_call(is_text(word) && !ends_after_call(word, self.marks));
        } else if begins {
            self.on_command(word);
        }
    }

    /// Returns whether `word` is a keyword that a command can follow.
    fn on_keyword(&mut self, word: &'a str, before: &'a [Token]) -> bool {
        match (word, self.blocks.last_mut()) {
            ("!", _) => self.is_negated = true,
            ("if" | "while" | "until" | "for" | "case", _) => {
                self.blocks.push(Block { keyword: word, ..Block::default() });
                self.call_status = None;
                return !WITHOUT_WORK.contains(&word);
            }
            ("{", _) => {
                let function = match before {
                    [.., Token::Word(name), Token::Open, Token::Close]
                    | [.., Token::Word(name), Token::Open, Token::Close, Token::Next] => Some(name.as_str()),
                    _ => None,
                };
                let is_skipped = self.is_alternative && self.call_status.is_some();
                self.blocks.push(Block { keyword: word, function, is_skipped, ..Block::default() });
            }
            ("then" | "do", Some(block)) => {
                block.is_decided = self.call_status.is_some();
                block.is_skipped |= self.call_status == Some(block.keyword == "until");
            }
            ("else" | "elif", Some(block)) => block.is_skipped = block.is_decided && !block.is_skipped,
            ("fi" | "done" | "esac" | "}", _) => self.end_block(word),
            _ => return word == "time",
        }
        true
    }

    fn end_block(&mut self, word: &str) {
        self.call_status = None;
        let Some(block) = self.blocks.pop().filter(|block| block.has_call) else { return };
        // The next round of a loop runs after the call.
        if word == "done" && block.work_count > 0 {
            self.works = Some(true);
        }
        self.functions.extend(block.function.filter(|_| self.works == Some(false)));
    }

    fn on_call(&mut self, works: bool) {
        // The work of another branch does not come before this call, so it still counts.
        let has_other_work = self.works == Some(true) && self.blocks.iter().any(|block| block.is_skipped);
        self.works = Some(works || has_other_work);
        self.call_status = Some(!self.is_negated);
        // The command's first word, such as `lockctl`, did not show that it is a call.
        let was_work = std::mem::take(&mut self.is_work);
        for block in &mut self.blocks {
            (block.has_call, block.is_decided, block.is_skipped) = (true, true, false);
            block.work_count = block.work_count.saturating_sub(usize::from(was_work));
        }
    }

    fn on_command(&mut self, command: &str) {
        let is_filter = self.call_status.take().is_some() && self.is_piped && FILTERS.contains(&command);
        let is_skipped = self.is_alternative || self.blocks.iter().any(|block| block.is_skipped);
        if !is_filter && !is_skipped && !WITHOUT_WORK.contains(&command) {
            self.works = self.works.map(|_| true);
            self.blocks.iter_mut().for_each(|block| block.work_count += 1);
            self.is_work = true;
        }
    }
}

fn is_text(word: &str) -> bool {
    word.contains([' ', '\n'])
}

fn is_assignment(word: &str) -> bool {
    let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    word.split_once('=').is_some_and(|(name, _)| is_name(name))
}

/// The quotes and substitutions around the current character.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Context {
    DoubleQuotes,
    Parentheses,
    Backticks,
}

fn tokens(text: &str) -> Vec<Token> {
    let mut tokens = Vec::new();
    let mut word: Option<String> = None;
    let mut contexts: Vec<Context> = Vec::new();
    let mut rest = text.chars().peekable();
    while let Some(character) = rest.next() {
        let context = contexts.last().copied();
        let is_quoted = context == Some(Context::DoubleQuotes);
        let operator = match character {
            '\\' => {
                word.get_or_insert_default().extend(rest.next().filter(|next| *next != '\n'));
                continue;
            }
            '"' if is_quoted => {
                contexts.pop();
                continue;
            }
            '$' if rest.next_if_eq(&'(').is_some() => {
                contexts.push(Context::Parentheses);
                Token::Open
            }
            '`' if contexts.contains(&Context::Backticks) => {
                while contexts.pop().is_some_and(|context| context != Context::Backticks) {}
                Token::Close
            }
            '`' => {
                contexts.push(Context::Backticks);
                Token::Open
            }
            _ if is_quoted => {
                word.get_or_insert_default().push(character);
                continue;
            }
            '"' => {
                contexts.push(Context::DoubleQuotes);
                word.get_or_insert_default();
                continue;
            }
            '\'' => {
                word.get_or_insert_default().extend(rest.by_ref().take_while(|next| *next != '\''));
                continue;
            }
            '#' if word.is_none() => {
                while rest.next_if(|next| *next != '\n').is_some() {}
                continue;
            }
            // `2>&1`, `>|file` and `&>file` separate no commands.
            '>' | '<' => {
                let target = rest.next_if(|next| ['&', '|', '>'].contains(next));
                word.get_or_insert_default().extend([character].into_iter().chain(target));
                continue;
            }
            '&' if rest.peek() == Some(&'>') => continue,
            '(' => {
                contexts.push(Context::Parentheses);
                Token::Open
            }
            ')' => {
                contexts.pop();
                Token::Close
            }
            '|' if rest.next_if_eq(&'|').is_some() => Token::Or,
            '|' => Token::Pipe,
            ';' if rest.next_if_eq(&';').is_some() => Token::BranchEnd,
            '&' | ';' | '\n' => {
                rest.next_if_eq(&character);
                Token::Next
            }
            ' ' | '\t' | '\r' => {
                tokens.extend(word.take().map(Token::Word));
                continue;
            }
            _ => {
                word.get_or_insert_default().push(character);
                continue;
            }
        };
        tokens.extend(word.take().map(Token::Word));
        tokens.push(operator);
    }
    tokens.extend(word.map(Token::Word));
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks() -> Vec<String> {
        ["acquire", "lock.sh"].map(str::to_owned).into()
    }

    #[test]
    fn a_shell_whose_last_work_is_to_acquire_does_not_need_the_lock() {
        for text in [
            "lockctl acquire a",
            "eval \"lockctl acquire a\"",
            "sh -c 'lockctl acquire a' && echo",
            "./lock.sh",
            "lockctl acquire a || echo 'cannot acquire a'",
            "cd /tmp && lockctl --json acquire --wait 3s 'a;b' > token 2>&1",
            "lockctl acquire a &> log",
            "lockctl acquire a || exit 1",
            "lockctl acquire a || { echo busy; exit 1; }",
            "lockctl acquire a && echo \"I have it; go on\" # and work",
            "echo $(lockctl acquire a)",
            "echo \"token: $(lockctl acquire a)\"",
            "token=`lockctl acquire a`; echo $token",
            "set -e\n./build.sh\nlockctl acquire a\n",
            "if lockctl acquire a; then echo yes; fi",
            "lockctl acquire a; work; lockctl acquire b",
            "(lockctl acquire a)",
            "lockctl --json acquire a | jq .token > token",
            "lockctl acquire a || { ./notify.sh; ./clean.sh; exit 1; }",
            "if ! token=$(lockctl acquire a); then ./notify.sh; exit 1; fi",
            "if lockctl acquire a; then echo yes; else ./notify.sh; fi",
            "if [ -e ready ]; then lockctl acquire a; else ./notify.sh; fi",
            "until lockctl acquire --try a; do sleep 1; done",
            "while ! lockctl acquire --try a; do sleep 1; done; echo locked",
            "for name in a b; do lockctl acquire $name; done",
            "case $1 in\n take) lockctl acquire a;;\n give) lockctl release a;;\n esac",
            "main() {\n lockctl acquire a\n}\nmain",
        ] {
            assert!(ends_after_call(text, &marks()), "{text}");
        }
    }

    #[test]
    fn a_shell_that_works_after_it_acquired_needs_the_lock() {
        for text in [
            "lockctl acquire a; ./work.sh",
            "lockctl acquire a && ./work.sh || echo 'cannot acquire a'",
            "eval \"lockctl acquire a; ./work.sh\"",
            "./lock.sh; ./work.sh",
            "lockctl acquire a && ./work.sh",
            "lockctl acquire a || exit 1; ./work.sh",
            "lockctl acquire a || exit 1 && ./work.sh",
            "lockctl acquire a\n./work.sh",
            "./work.sh --token $(lockctl acquire a)",
            "./work.sh --token \"$(lockctl acquire a)\"",
            "token=$(lockctl acquire a) ./work.sh",
            "token=$(lockctl acquire a); lockctl release a",
            "lockctl acquire a | xargs ./work.sh",
            "if lockctl acquire a; then ./work.sh; fi",
            "while ./work.sh; do lockctl acquire a; done",
            "lockctl acquire a > token; while [ -e token ]; do sleep 1; done",
            "eval \"lockctl acquire a\"; ./work.sh",
            "lockctl acquire a; jq . state > new",
            "lockctl acquire a || { ./notify.sh; exit 1; }; ./work.sh",
            "! lockctl acquire a || { ./work.sh; }",
            "if ! lockctl acquire a; then exit 1; else ./work.sh; fi",
            "if ! lockctl acquire a; then exit 1; fi; ./work.sh",
            "if ! [ -e done ] && lockctl acquire a; then ./work.sh; fi",
            "if lockctl acquire a && [ -e done ]; then echo; else ./work.sh; fi",
            "if ! lockctl acquire --try a; then lockctl acquire a; ./work.sh; fi",
            "if lockctl acquire --try a; then ./work.sh; else lockctl acquire b; fi",
            "until lockctl acquire --try a; do sleep 1; done; ./work.sh",
            "while lockctl acquire a; do ./work.sh; done",
            "for name in a b; do ./work.sh; lockctl acquire $name; done",
            "case $1 in take) lockctl acquire a;; esac; ./work.sh",
            "case $1 in a) lockctl acquire a; ./work.sh;; b) lockctl acquire b;; esac",
            "main() { lockctl acquire a; ./work.sh; }; main",
            "take() { lockctl acquire a; }; take; ./work.sh",
            "",
            "./work.sh",
        ] {
            assert!(!ends_after_call(text, &marks()), "{text}");
        }
    }

    #[test]
    fn broken_text_has_some_answer() {
        for text in [
            "'",
            "\"",
            "$(",
            "`",
            "))",
            "\\",
            "acquire ' ; x",
            "acquire \" $( ` ) ; x",
            "&",
            ">",
            "fi; done; }",
            "() { ;;",
        ] {
            assert!(ends_after_call(text, &marks()) <= calls(text, &marks()), "{text}");
        }
    }
}
