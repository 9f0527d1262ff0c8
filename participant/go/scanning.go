package covenant

import (
	"cmp"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
)

// This file tells from a statement's text which settings it sets, and for how long. Their values come only from the server.

const (
	dottedName = `[a-z_][a-z0-9_]*(?:[.][a-z_][a-z0-9_]*)+`
	// notCompared are set by the transaction itself, or by the driver.
	notCompared = "lock_timeout|statement_timeout|idle_in_transaction_session_timeout|application_name|client_encoding"
	// anySetting stands for settings whose names are not known.
	anySetting = "*"
)

var (
	settingAliases   = map[string]string{"schema": "search_path", "time": "timezone", "authorization": "role", "all": anySetting}
	noSettingForm    = regexp.MustCompile(`^(?:transaction\w*|constraints|characteristics|session|names|xml|seed|covenant\..*|` + notCompared + `)$`)
	setForm          = regexp.MustCompile(`^(?:re)?set (local |session )?([^ ]+)`)
	setConfigForm    = regexp.MustCompile(`\bset_config \( (?:'([\w.]+)' [,:])?`)
	flagForm         = regexp.MustCompile(`[,>] '?(t|f)(?:rue|alse)?'? (?:: : \w+ )?\)`)
	onlySetsForm     = regexp.MustCompile(`^select (?:(?:pg_catalog\.)?set_config \([^()]*\)(?: as \w+)?(?: , |$))+$`)
	callForm         = regexp.MustCompile("(?i)^(?:CALL\\s+|SELECT\\s+(?:[\\w*]+\\s+FROM\\s+)?)(?:[\\w\"`]+\\.)?[\"`]?(\\w+)[\"`]?\\s*\\(")
	builtInForm      = regexp.MustCompile(`(?i)^(?:pg_.*|current_.*|count|min|max|sum|avg|coalesce|exists|now|nextval)$`)
	variableForm     = regexp.MustCompile(`(?i)(?:(?:current_setting|set_config)\s*\(\s*'|\bshow\s+)(` + dottedName + `)`)
	userVariableForm = regexp.MustCompile(`(?:^|[^@\w])(@\w{1,64})\b`)
	mySetForm        = regexp.MustCompile(`(?:^set\s|,)\s*(?:session\s+|local\s+|@@session\.|@@local\.|@@)?(time_zone|sql_mode|@\w+)\s*:?=`)
	myAssignmentForm = regexp.MustCompile(`(@\w+\s*:=|\binto\s+@\w+(?:\s*,\s*@\w+)*)`)
	myComputedForm   = regexp.MustCompile(`=[^,]*@|\(`)
	// A reading before such a statement would change its result.
	myUnreadForm = regexp.MustCompile(`^set\s+statement\b|\b(?:row_count|found_rows|warning_count|error_count)\b`)
)

// A dependence says whether a text depends on the settings, and if so, on those from before or after its own.
type dependence int

const (
	noWork dependence = iota
	workBefore
	workAfter
)

// A scanned is what a text or a batch does.
type scanned struct {
	work dependence
	// sets has each name, and whether the setting is local.
	sets map[string]bool
	// function is what it calls, in lower case. Only the catalog tells whether that sets anything.
	function string
	// savepoints has the first word and the name of each of its statements about one.
	savepoints [][2]string
	// text includes the arguments if it sets or calls anything. Equal texts give equal values if isRepeatable is set.
	text         string
	isRepeatable bool
}

// scan reads statements, and notes the variables that they name, because PostgreSQL does not list them.
func (p Pool) scan(texts []string, args [][]any) (found scanned) {
	for i, text := range texts {
		if p.isMySQL {
			p.server.add(found.scanMySQL(text)...)
			continue
		}
		if mentions(text, "current_setting") || firstWord(text) == "SHOW" {
			p.server.add(matches(variableForm, text)...)
		}
		var given []any
		if i < len(args) {
			given = args[i]
		}
		for statement := range splitPostgres(text) {
			found.scanPostgres(statement, given)
		}
	}
	if len(texts) == 0 {
		found.works()
	}
	if len(found.sets) > 0 && found.function != "" {
		found.sets[anySetting], found.function = true, ""
	}
	if len(found.sets) > 0 || found.function != "" {
		found.text, found.isRepeatable = strings.Join(texts, "; "), found.work == noWork || found.function != ""
		for _, arg := range slices.Concat(args...) {
			value, isPlain := plainValue(arg)
			found.text, found.isRepeatable = found.text+fmt.Sprintf(" %#v", value), found.isRepeatable && isPlain
		}
	}
	for name := range found.sets {
		p.server.add(name)
	}
	return found
}

// isLastingChoice reports whether a text only gives constant values, of which some outlast the transaction.
func (f *scanned) isLastingChoice() bool {
	for _, isLocal := range f.sets {
		if !isLocal && f.work == noWork {
			return true
		}
	}
	return false
}

func (f *scanned) works() {
	if f.work == noWork && len(f.sets) > 0 {
		f.work = workAfter
	}
	f.work = cmp.Or(f.work, workBefore)
}

func (f *scanned) add(name string, isLocal bool) {
	if f.sets == nil {
		f.sets = map[string]bool{}
	}
	if !noSettingForm.MatchString(name) {
		f.sets[name] = isLocal
	}
}

func (f *scanned) scanCall(statement string) {
	f.works()
	if call := callForm.FindStringSubmatch(skipComments(statement)); call != nil && !builtInForm.MatchString(call[1]) {
		f.function = strings.TrimSpace(f.function + " " + strings.ToLower(call[1]))
	}
}

func (f *scanned) scanPostgres(statement string, args []any) {
	switch word := firstWord(statement); {
	case word == "" || word == "LOCK":
	case word == "SAVEPOINT" || word == "RELEASE" || word == "ROLLBACK":
		words := normalized(statement, nil)
		f.savepoints = append(f.savepoints, [2]string{word, words[strings.LastIndex(words, " ")+1:]})
	case word == "DO":
		f.works()
		f.function += strings.ToLower(" " + statement)
	case word == "SET" || word == "RESET":
		if set := setForm.FindStringSubmatch(normalized(statement, nil)); set != nil {
			f.add(cmp.Or(settingAliases[set[2]], set[2]), set[1] == "local ")
		}
	case mentions(statement, "set_config") && word != "CREATE" && word != "ALTER" && word != "PREPARE":
		words := normalized(statement, args)
		if !onlySetsForm.MatchString(words) {
			f.works()
		}
		flags := matches(flagForm, words)
		for _, name := range matches(setConfigForm, words) {
			f.add(cmp.Or(name, anySetting), len(flags) == 0 || slices.Contains(flags, "t"))
		}
	default:
		f.scanCall(statement)
	}
}

// scanMySQL returns the variables that the text names.
func (f *scanned) scanMySQL(text string) []string {
	if word := firstWord(text); word != "SET" && word != "USE" && !strings.ContainsAny(text, "@;") {
		if !isAboutSavepoint(text) {
			f.scanCall(text)
		}
		return nil
	}
	bare := strings.ToLower(bareMySQL(text))
	for statement := range strings.SplitSeq(bare, ";") {
		statement = strings.TrimSpace(statement)
		switch word := firstWord(statement); {
		case word == "" || isAboutSavepoint(statement):
		case word == "USE":
			f.add("database", false)
		case word == "SET" && firstWord(statement[len(word):]) == "ROLE":
			f.add("role", false)
		case myUnreadForm.MatchString(statement):
			f.works()
		case word == "SET":
			if myComputedForm.MatchString(statement) {
				f.works()
			}
			for _, name := range matches(mySetForm, statement) {
				f.add(name, false)
			}
		default:
			f.scanCall(statement)
			for _, name := range matches(userVariableForm, strings.Join(matches(myAssignmentForm, statement), " ")) {
				f.add(name, false)
			}
		}
	}
	return matches(userVariableForm, bare)
}

func splitPostgres(text string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for token, rest := ";", text; token != "" && strings.Contains(rest, ";"); {
			if token, rest = nextToken(rest, false); token == ";" {
				if !yield(text[:len(text)-len(rest)-1]) {
					return
				}
				text = rest
			}
		}
		yield(text)
	}
}

// normalized has a statement's tokens in lower case, with one space between them. An argument that may be a setting's name or a
// flag takes the place of its parameter.
func normalized(statement string, args []any) string {
	var words []string
	for token, rest := nextToken(statement, false); token != ""; token, rest = nextToken(rest, false) {
		if after := strings.TrimLeft(rest, "0123456789"); token == "$" {
			if at, _ := strconv.Atoi(rest[:len(rest)-len(after)]); at >= 1 && at <= len(args) { // Any other number is 0.
				value, _ := plainValue(args[at-1])
				token, rest = fmt.Sprintf("'%v'", value), after
			}
		}
		if token[0] == '\'' && strings.ContainsAny(token, " ()") {
			token = "?"
		}
		words = append(words, strings.ToLower(strings.Trim(token, `"`)))
	}
	return strings.ReplaceAll(strings.Join(words, " "), " . ", ".")
}

// plainValue gives an argument without pointers, so that its text tells it from others.
func plainValue(arg any) (_ any, isPlain bool) {
	switch given := arg.(type) {
	case sql.NamedArg:
		return plainValue(given.Value)
	case pgx.StrictNamedArgs:
		return plainValue(pgx.NamedArgs(given))
	case pgx.NamedArgs:
		values := map[string]any{}
		for name, one := range given {
			if values[name], isPlain = plainValue(one); !isPlain {
				return nil, false
			}
		}
		return values, true
	}
	value, err := driver.DefaultParameterConverter.ConvertValue(arg)
	return value, err == nil
}

func matches(form *regexp.Regexp, text string) (found []string) {
	for _, match := range form.FindAllStringSubmatch(text, -1) {
		found = append(found, match[1])
	}
	return found
}
