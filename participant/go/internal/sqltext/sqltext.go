// Package sqltext reads the application's SQL, without its comments and its quoted parts.
package sqltext

import (
	"iter"
	"regexp"
	"slices"
	"strings"
)

// EndingIn returns the first statement in a text for PostgreSQL that would end the transaction, or "".
// hasEscapes says that standard_conforming_strings is off.
func EndingIn(text string, hasEscapes bool) string {
	isInBody := false
	for words := range statementsIn(text, hasEscapes) {
		switch first := words[0]; {
		case isInBody:
			isInBody = first != "END"
		case first == "CREATE":
			// The body of a function may have statements of its own, and END closes it.
			at := slices.Index(words, "ATOMIC")
			isInBody = at > 0 && words[at-1] == "BEGIN" && !slices.Equal(words[at+1:], []string{"END"})
		case first == "COMMIT" || first == "END" || first == "ABORT" || first == "ROLLBACK" && !slices.Contains(words[1:min(3, len(words))], "TO"):
			return first
		case first == "PREPARE" && len(words) > 1 && words[1] == "TRANSACTION":
			return "PREPARE TRANSACTION"
		}
	}
	return ""
}

// commonCommands need not be complete. Any other command only makes the branch set and check the open flag.
var commonCommands = strings.Fields(`SELECT INSERT UPDATE DELETE MERGE WITH SAVEPOINT RELEASE ROLLBACK SET RESET SHOW LOCK CALL DO
	VALUES TABLE COPY CREATE ALTER DROP TRUNCATE COMMENT GRANT REVOKE REFRESH ANALYZE EXPLAIN NOTIFY LISTEN DECLARE FETCH MOVE CLOSE`)

// IsHardToRead reports whether pgx may take a text for the name of a prepared statement, or endingIn can only guess at a body in it.
func IsHardToRead(text string) bool {
	return !slices.Contains(commonCommands, FirstWord(text)) || !strings.ContainsAny(text, " \t\n") || strings.Contains(text, ";") && Mentions(text, "atomic")
}

// ResetsAll reports whether a text for PostgreSQL has the statement RESET ALL, which removes the open flag.
func ResetsAll(text string) bool {
	if Mentions(text, "reset") {
		for words := range statementsIn(text, false) {
			if slices.Equal(words, []string{"RESET", "ALL"}) {
				return true
			}
		}
	}
	return false
}

// SurelyWrites reports whether a text begins with INSERT, UPDATE or DELETE. Only the server can tell of other writes.
func SurelyWrites(text string) bool {
	word := FirstWord(text)
	return word == "INSERT" || word == "UPDATE" || word == "DELETE"
}

// IsQuery reports whether PostgreSQL takes the snapshot for a text, so that a SELECT of the library before it changes nothing.
func IsQuery(text string) bool {
	return slices.Contains([]string{"SELECT", "INSERT", "UPDATE", "DELETE", "MERGE", "WITH"}, FirstWord(text))
}

// IsAboutSavepoint reports whether a text only sets or ends a savepoint.
func IsAboutSavepoint(text string) bool {
	word := FirstWord(text)
	return (word == "SAVEPOINT" || word == "RELEASE" || word == "ROLLBACK") && !strings.Contains(text, ";")
}

// looksLikeARead goes by the first word, so it misses a function that writes.
func LooksLikeARead(text string) bool {
	word := FirstWord(text)
	return word == "SELECT" || word == "SHOW"
}

// FirstWord returns the first token in upper case, after any comments and opening parentheses.
func FirstWord(text string) string {
	word, rest := NextToken(text, false)
	for word == "(" {
		word, rest = NextToken(rest, false)
	}
	return strings.ToUpper(word)
}

// Mentions reports whether a text contains a word in any case, even in a name, a string or a comment. word must be in lower case.
func Mentions(text, word string) bool {
	for at := 0; at+len(word) <= len(text); at++ {
		if text[at]|' ' == word[0] && strings.EqualFold(text[at:at+len(word)], word) {
			return true
		}
	}
	return false
}

// changesSession guesses whether later statements may count on running on the same connection as this one.
func ChangesSession(text string) bool {
	switch FirstWord(text) {
	case "SET", "USE", "LOCK", "BEGIN", "START", "XA", "PREPARE", "DECLARE":
		return true
	case "CREATE":
		return Mentions(text, "temp ") || Mentions(text, "temporary ")
	case "SELECT":
		return Mentions(text, "set_config") || Mentions(text, "advisory_lock") || Mentions(text, "get_lock")
	}
	return false
}

// myQuoted matches the strings, quoted names and plain comments of MySQL and MariaDB.
var myQuoted = regexp.MustCompile(`(?s)'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|` + "`[^`]*`" + `|/\*(?:[^!M].*?)??\*/|(?:#|--\s)[^\n]*`)

// bareMySQL keeps only the words and signs of a text that the server runs.
func BareMySQL(text string) string {
	return myQuoted.ReplaceAllString(text, " ")
}

// statementsIn yields the tokens of each statement in upper case. Of most statements it yields only the first three.
func statementsIn(text string, hasEscapes bool) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		words := make([]string, 0, 3)
		for token := ";"; token != ""; {
			token, text = NextToken(text, hasEscapes)
			if token == ";" || token == "" {
				if len(words) > 0 && !yield(words) {
					return
				}
				words = words[:0]
			} else if len(words) < 3 || words[0] == "CREATE" {
				words = append(words, strings.ToUpper(token))
			}
		}
	}
}

// nextToken skips spaces and comments. The token is empty at the end of the text.
func NextToken(text string, hasEscapes bool) (token, rest string) {
	text = SkipComments(text)
	length := min(1, len(text))
	switch {
	case text == "":
	case text[0] == '\'' || text[0] == '"':
		length = quotedLength(text, hasEscapes && text[0] == '\'')
	case strings.HasPrefix(text, "E'") || strings.HasPrefix(text, "e'"):
		length = 1 + quotedLength(text[1:], true)
	case text[0] == '$':
		length = dollarQuotedLength(text)
	case isLetter(text[0]):
		for length < len(text) && (isLetter(text[length]) || isDigit(text[length]) || text[length] == '$') {
			length++
		}
	}
	return text[:length], text[length:]
}

func SkipComments(text string) string {
	for depth := 0; text != ""; {
		switch {
		case strings.HasPrefix(text, "/*"):
			depth, text = depth+1, text[2:]
		case depth > 0 && strings.HasPrefix(text, "*/"):
			depth, text = depth-1, text[2:]
		case depth > 0 || text[0] <= ' ':
			text = text[1:]
		case strings.HasPrefix(text, "--"):
			end := strings.IndexAny(text, "\r\n")
			if end < 0 {
				return ""
			}
			text = text[end:]
		default:
			return text
		}
	}
	return ""
}

func quotedLength(text string, hasEscapes bool) int {
	for at := 1; at < len(text); at++ {
		isQuote := text[at] == text[0]
		if hasEscapes && text[at] == '\\' || isQuote && at+1 < len(text) && text[at+1] == text[0] {
			at++
		} else if isQuote {
			return at + 1
		}
	}
	return len(text)
}

// dollarQuotedLength is 1 if the dollar begins no quotation, as in $1.
func dollarQuotedLength(text string) int {
	at := 1
	for at < len(text) && (isLetter(text[at]) || at > 1 && isDigit(text[at])) {
		at++
	}
	if at == len(text) || text[at] != '$' {
		return 1
	}
	tag := text[:at+1]
	if end := strings.Index(text[len(tag):], tag); end >= 0 {
		return end + 2*len(tag)
	}
	return 1
}

func isLetter(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c == '_' || c >= 0x80
}

func isDigit(c byte) bool {
	return c >= '0' && c <= '9'
}
