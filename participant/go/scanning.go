package covenant

import (
	"cmp"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"covenant.example/covenant.git/participant/go/internal/sqltext"
)

// This file tells from a statement's text which settings it sets, and for how long. Their values come only from the server.

const (
	dottedName = `[a-z_][a-z0-9_]*(?:[.][a-z_][a-z0-9_]*)+`
	// notCompared are set by the transaction itself, or by the driver.
	notCompared = "lock_timeout|statement_timeout|idle_in_transaction_session_timeout|application_name|client_encoding"
	// anySetting stands for settings whose names are not known.
	anySetting = "all"
)

var (
	settingAliases   = map[string]string{"schema": "search_path", "time": "timezone", "authorization": "role"}
	noSettingForm    = regexp.MustCompile(`^(?:transaction\w*|constraints|characteristics|session|names|xml|seed|covenant\..*|` + notCompared + `)$`)
	setForm          = regexp.MustCompile(`^(?:re)?set\s+(local\s|session\s)?(\S+)`)
	setConfigForm    = regexp.MustCompile(`\bset_config \( (?:'([\w.]+)' [,:])?`)
	flagForm         = regexp.MustCompile(`[,>] '?(t|f)(?:rue|alse)?'? (?:: : \w+ )?\)`)
	onlySetsForm     = regexp.MustCompile(`^select (?:pg_catalog\.)?set_config \(`)
	queryForm        = regexp.MustCompile(` (?:select|from) `)
	callForm         = regexp.MustCompile(`^(?:call\s+|select\s+(?:[\w*]+\s+from\s+)?)(?:\w+\.)?(\w+)\s*\(`)
	builtInForm      = regexp.MustCompile(`^(?:pg_.*|current_.*|set_config|count|min|max|sum|avg|coalesce|exists|now|nextval)$`)
	variableForm     = regexp.MustCompile(`(?i)(?:(?:current_setting|set_config)\s*\(\s*'|^\s*show\s+)(` + dottedName + `)`)
	userVariableForm = regexp.MustCompile(`(?:^|[^@\w])(@\w{1,64})\b`)
	mySetForm        = regexp.MustCompile(`(?:^set\s|,)\s*(?:session\s+|local\s+|@@session\.|@@local\.|@@)?(time_zone|sql_mode|@\w+)\s*:?=`)
	myAssignmentForm = regexp.MustCompile(`(@\w+\s*:=|\binto\s+@\w+(?:\s*,\s*@\w+)*)`)
	myPlainNameForm  = regexp.MustCompile("`(\\w+)`|(`[^`]*`)")
	myComputedForm   = regexp.MustCompile(`=[^,]*@|\(`)
	// A reading before such a statement would change its result.
	myUnreadForm = regexp.MustCompile(`^set\s+statement\b|\b(?:row_count|found_rows|warning_count|error_count)\b`)
)

// A scanned is what a text or a batch does.
type scanned struct {
	// works says that it does more than give settings constant values, so it depends on them.
	works bool
	// sets has each name, and whether the setting is local. setsFirst is the part that no work precedes.
	sets, setsFirst map[string]bool
	// function is what it calls. Only the catalog tells whether that sets anything.
	function string
	// savepoints has the first word and the name of each statement about one.
	savepoints [][2]string
	// text includes the arguments if it sets or calls anything. Equal texts give equal values unless isUnique is set.
	text     string
	isUnique bool
}

// scan reads statements, and notes the variables that they name, because PostgreSQL does not list them.
func (p Pool) scan(texts []string, args [][]any) scanned {
	if !slices.ContainsFunc(texts, p.maySet) {
		return scanned{works: true}
	}
	found := scanned{sets: map[string]bool{}, text: strings.Join(texts, "; ")}
	args = slices.Concat(args, make([][]any, len(texts)))
	for i, text := range texts {
		var bare string
		if p.isMySQL {
			bare = strings.ToLower(sqltext.BareMySQL(myPlainNameForm.ReplaceAllString(text, "$1$2")))
			p.server.add(matches(userVariableForm, bare)...)
		} else {
			bare = barePostgres(text, args[i])
			p.server.add(matches(variableForm, text)...)
		}
		for statement := range strings.SplitSeq(bare, ";") {
			found.scanStatement(strings.TrimSpace(statement), text, p.isMySQL)
		}
	}
	maps.DeleteFunc(found.sets, func(name string, _ bool) bool { return noSettingForm.MatchString(name) })
	p.server.add(slices.Collect(maps.Keys(found.sets))...)
	if found.isUnique = found.works && len(found.sets) > 0; len(found.sets) > 0 || found.function != "" {
		for _, arg := range slices.Concat(args...) {
			value, isPlain := plainValue(arg)
			found.text, found.isUnique = found.text+fmt.Sprintf(" %#v", value), found.isUnique || !isPlain
		}
	}
	return found
}

// maySet rules out ordinary statements without a regular expression. A call has at most four words before its parenthesis.
func (p Pool) maySet(text string) bool {
	head, _, hasParenthesis := strings.Cut(sqltext.SkipComments(text), "(")
	return !sqltext.IsQuery(text) || hasParenthesis && sqltext.LooksLikeARead(head) && len(strings.Fields(head)) <= 4 ||
		strings.Contains(strings.TrimRight(text, "; \n"), ";") || p.isMySQL && strings.Contains(text, "@") ||
		sqltext.Mentions(text, "set_config") || sqltext.Mentions(text, "current_setting")
}

// scanStatement reads one bare statement of a text.
func (f *scanned) scanStatement(statement, text string, isMySQL bool) {
	isWork := false
	switch word := sqltext.FirstWord(statement); {
	case statement == "" || word == "LOCK":
	case sqltext.IsAboutSavepoint(statement):
		f.savepoints = append(f.savepoints, [2]string{word, statement[strings.LastIndex(statement, " ")+1:]})
	case isMySQL:
		isWork = f.scanMySQL(word, statement)
	default:
		isWork = f.scanPostgres(word, statement, text)
	}
	if call := callForm.FindStringSubmatch(statement); call != nil && !builtInForm.MatchString(call[1]) {
		f.function = strings.TrimSpace(f.function + " " + call[1])
	}
	if !f.works {
		f.setsFirst = maps.Clone(f.sets)
	}
	f.works = f.works || isWork
}

func (f *scanned) scanPostgres(word, statement, text string) (isWork bool) {
	if set := setForm.FindStringSubmatch(statement); set != nil {
		f.sets[cmp.Or(settingAliases[set[2]], set[2])] = set[1] == "local "
		return false
	} else if word == "DO" {
		f.function += " " + strings.ToLower(text)
	} else if word != "CREATE" && word != "ALTER" && word != "PREPARE" {
		for _, name := range matches(setConfigForm, statement) {
			flags := matches(flagForm, statement)
			f.sets[cmp.Or(name, anySetting)] = len(flags) == 0 || slices.Contains(flags, "t")
		}
	}
	return !onlySetsForm.MatchString(statement) || queryForm.MatchString(statement)
}

func (f *scanned) scanMySQL(word, statement string) (isWork bool) {
	var names []string
	switch {
	case word == "USE":
		names = []string{"database"}
	case word == "SET" && sqltext.FirstWord(statement[len(word):]) == "ROLE":
		names = []string{"role"}
	case myUnreadForm.MatchString(statement):
		isWork = true
	case word == "SET":
		names, isWork = matches(mySetForm, statement), myComputedForm.MatchString(statement)
	default:
		names, isWork = matches(userVariableForm, strings.Join(matches(myAssignmentForm, statement), " ")), true
	}
	for _, name := range names {
		f.sets[name] = false
	}
	return isWork
}

// isLastingChoice reports whether a text only gives constant values, of which some outlast the transaction.
func (f *scanned) isLastingChoice() bool {
	return !f.works && slices.Contains(slices.Collect(maps.Values(f.sets)), false)
}

// barePostgres has a text's tokens in lower case, with one space between them. Arguments take the place of their parameters, and
// only a literal that may be a setting's name or a flag is kept.
func barePostgres(text string, args []any) string {
	var words []string
	for token, rest := sqltext.NextToken(text, false); token != ""; token, rest = sqltext.NextToken(rest, false) {
		if after := strings.TrimLeft(rest, "0123456789"); token == "$" {
			if at, _ := strconv.Atoi(rest[:len(rest)-len(after)]); at >= 1 && at <= len(args) { // Any other number is 0.
				value, _ := plainValue(args[at-1])
				token, rest = fmt.Sprintf("'%v'", value), after
			}
		}
		if len(token) > 1 && strings.ContainsAny(token, " ();") {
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
