// Package effects finds the connection state that a statement can read or change, including through
// the triggers, routines, views and column defaults that it reaches.
//
// The analysis reads tokens and ignores control flow, so it may report state that is never used.
package effects

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Set is the connection state that a statement may use. Names are in lower case.
type Set struct {
	Variables    []string // user variables that are read or assigned
	Assigned     []string // user variables that are assigned
	Settings     []string // system variables that are assigned; may include other names
	InsertID     bool     // LAST_INSERT_ID() is read or changed
	SetsInsertID bool     // it is changed in a way that the response does not show
	Locks        bool     // stored code uses named locks
	LockNames    []string // the locks that it acquires, as SQL literals; "" if not constant
	TempTables   bool     // stored code creates temporary tables, or HANDLER opens a table
	Dynamic      bool     // stored code is hidden or builds SQL, so it may use any user variable
	ReadsAll     bool     // an XPath expression may read any user variable
	// Unavailable describes a use of state that cannot be copied to a server, or is "".
	Unavailable string
}

// Changes reports whether the statement may change state. s may be nil.
func (s *Set) Changes() bool {
	return s != nil && (len(s.Assigned)+len(s.Settings) > 0 || s.SetsInsertID || s.Locks || s.TempTables || s.Dynamic)
}

// Finder accumulates the effects of one statement.
type Finder struct {
	Mode parse.Mode // the session's mode

	set     Set
	primary bool // see NeedsPrimary
	depth   int  // of nested stored code
	seen    map[any]bool
	strings []fragment // literals, which dynamic SQL may execute
}

type fragment struct {
	keyspace *catalog.Keyspace
	text     string
}

// Result returns the effects, or nil if there are none.
func (f *Finder) Result() *Set {
	for i := 0; f.set.Dynamic && i < len(f.strings); i++ {
		f.body(f.strings[i].keyspace, f.strings[i].text, "", nil)
	}
	if !f.set.Changes() && !f.set.InsertID && len(f.set.Variables) == 0 && !f.set.ReadsAll && f.set.Unavailable == "" {
		return nil
	}
	set := f.set
	for _, list := range []*[]string{&set.Variables, &set.Assigned, &set.Settings, &set.LockNames} {
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}
	return &set
}

func (f *Finder) first(key any) bool {
	if f.seen[key] {
		return false
	}
	if f.seen == nil {
		f.seen = map[any]bool{}
	}
	f.seen[key] = true
	return true
}

// Table adds a view's definition and, if write is set, a table's triggers and defaults.
func (f *Finder) Table(k *catalog.Keyspace, name string, write bool) {
	t := k.Table(name)
	if t == nil || t.View == nil && !write || !f.first([2]any{t, write}) {
		return
	}
	if t.View != nil {
		f.scan(k, f.tokens(t.View.Definition, ""), write, true)
		return
	}
	for _, trigger := range t.Triggers {
		f.body(k, trigger.Body, trigger.SQLMode, nil)
	}
	for i := range t.Columns {
		if c := &t.Columns[i]; c.DefaultIsExpr {
			f.scan(k, f.tokens(c.Default, ""), false, true)
		}
	}
}

// Routine adds a function or procedure of k. r may be nil.
func (f *Finder) Routine(k *catalog.Keyspace, r *catalog.Routine) {
	if r != nil && f.first(r) {
		f.body(k, r.Body, r.SQLMode, r.Params)
	}
}

// Statement adds the client's text, which runs in k. A compound statement counts as stored code.
func (f *Finder) Statement(k *catalog.Keyspace, sql []byte, write, compound bool) {
	t := tokens(parse.Lexemes(sql, f.Mode))
	if compound {
		f.depth++
		defer func() { f.depth-- }()
	}
	f.scan(k, t, write, compound)
	if t.at(0).Word == "HANDLER" && (t.at(2).Word == "OPEN" || t.at(4).Word == "OPEN") {
		f.set.TempTables = true
	}
	if compound {
		f.set.Settings = append(f.set.Settings, t.settings(nil)...)
	}
	for i := range t {
		if t[i].Word == "LAST_INSERT_ID" && t.at(i+1).Word == "(" && t.at(i+2).Word != ")" ||
			k != nil && (compound || t[i].Word == "CALL") {
			f.SetsInsertID()
		}
	}
}

// SetsInsertID records that LAST_INSERT_ID() must be read from the server after the statement.
func (f *Finder) SetsInsertID() { f.set.InsertID, f.set.SetsInsertID = true, true }

func (f *Finder) tokens(text, sqlMode string) tokens {
	return []parse.Lexeme(parse.Lexemes([]byte(text), parse.Mode{
		MariaDB: f.Mode.MariaDB, Version: f.Mode.Version, ANSIQuotes: strings.Contains(sqlMode, "ANSI_QUOTES"),
		NoBackslashEscapes: strings.Contains(sqlMode, "NO_BACKSLASH_ESCAPES"),
	}))
}

func (f *Finder) body(k *catalog.Keyspace, text, sqlMode string, params []catalog.Param) {
	if text == "" {
		f.set.Dynamic, f.set.InsertID = true, true
	}
	t := f.tokens(text, sqlMode)
	if f.depth == 0 {
		f.set.Unavailable = cmp.Or(f.set.Unavailable, t.callerCount())
	}
	f.depth++
	f.scan(k, t, slices.ContainsFunc(t, isWrite), true)
	f.depth--
	f.set.Settings = append(f.set.Settings, t.settings(params)...)
}

func (f *Finder) scan(k *catalog.Keyspace, t tokens, write, stored bool) {
	s := &f.set
	targets := false // in an INTO list, or in arguments that may be OUT parameters
	for i, x := range t {
		previous, next := t.at(i-1).Word, t.at(i+1).Word
		switch {
		case x.Variable != "":
			name := strings.ToLower(x.Variable)
			s.Variables = append(s.Variables, name)
			if targets = targets || previous == "INTO"; targets || next == ":=" ||
				stored && next == "=" && (previous == "SET" || previous == ",") {
				s.Assigned = append(s.Assigned, name)
			}
		case x.Value != "":
			f.strings = append(f.strings, fragment{k, x.Value})
		case x.Name != "":
			f.Table(k, x.Name, write)
			if next == "(" {
				f.Routine(k, k.Function(x.Name))
			}
			if previous == "CALL" || previous == "." && t.at(i-3).Word == "CALL" {
				f.Routine(k, k.Procedure(x.Name))
			}
		}
		switch x.Word {
		case ";", "FROM":
			targets = false
		case "CALL", "DIAGNOSTICS", "INFILE", "EXECUTE":
			targets = true
		case "EXTRACTVALUE", "UPDATEXML":
			s.ReadsAll = true
		case "INTO":
			targets = targets || t.at(i+2).Word == ","
		case "LAST_INSERT_ID", "IDENTITY":
			s.InsertID = s.InsertID || next == "(" || previous == "@@" || t.at(i-3).Word == "@@"
		}
		if stored {
			s.addResources(t, i)
			f.primary = f.primary || t.needsPrimary(k, i)
		}
	}
}

// addResources records state that cannot be copied between connections.
func (s *Set) addResources(t tokens, i int) {
	switch t[i].Word {
	case "GET_LOCK":
		name, literal := t.at(i+2).Value, ""
		special := func(r rune) bool { return r == '\\' || r == '\'' || r > '~' }
		if name != "" && t.at(i+3).Word == "," && !strings.ContainsFunc(name, special) {
			literal = "'" + name + "'"
		}
		s.Locks, s.LockNames = true, append(s.LockNames, literal)
	case "RELEASE_LOCK", "RELEASE_ALL_LOCKS", "IS_USED_LOCK", "IS_FREE_LOCK":
		s.Locks = true
	case "CONNECTION_ID":
		for j := i; j >= 0 && t[j].Word != ";" && t.at(i+1).Word == "("; j-- {
			if t[j].Word == "WHERE" {
				s.Unavailable = "selecting rows by CONNECTION_ID()"
			}
		}
	case "TEMPORARY":
		s.TempTables = s.TempTables || t.at(i-1).Word == "CREATE" || t.at(i-1).Word == "REPLACE"
	case "EXECUTE":
		s.Dynamic, s.InsertID = true, true
	}
}

type tokens []parse.Lexeme

func (t tokens) at(i int) parse.Lexeme {
	if i < 0 || i >= len(t) {
		return parse.Lexeme{}
	}
	return t[i]
}

// callerCount describes a call of ROW_COUNT() or FOUND_ROWS() in the first statement of a body,
// which refers to the client's previous statement. It returns "" if there is none.
func (t tokens) callerCount() string {
	declaration := false
	for i, x := range t {
		switch {
		case x.Word == "HANDLER", x.Word == ";" && !declaration:
			return ""
		case x.Word == ";", x.Word == "DECLARE":
			declaration = x.Word == "DECLARE"
		case (x.Word == "ROW_COUNT" || x.Word == "FOUND_ROWS") && t.at(i+1).Word == "(":
			return "reading the caller's " + x.Word + "()"
		}
	}
	return ""
}

func isWrite(x parse.Lexeme) bool {
	return x.Word == "INSERT" || x.Word == "UPDATE" || x.Word == "DELETE" || x.Word == "REPLACE"
}

// settings returns the targets of SET statements that are not local variables or parameters.
func (t tokens) settings(params []catalog.Param) (names []string) {
	local := map[string]bool{}
	for _, p := range params {
		local[strings.ToLower(p.Name)] = true
	}
	verb, depth := "", 0
	for i, x := range t {
		previous, next, name := t.at(i-1).Word, t.at(i+1).Word, strings.ToLower(x.Name)
		switch {
		case x.Word == "(":
			depth++
		case x.Word == ")":
			depth--
		case depth > 0:
		case x.Word == ";":
			verb = ""
		case x.Word == "DECLARE":
			for j := i; j == i || t.at(j).Word == ","; j += 2 {
				local[strings.ToLower(t.at(j+1).Name)] = true
			}
		case verb == "":
			if x.Word == "SET" || x.Word == "SIGNAL" || x.Word == "RESIGNAL" || isWrite(x) && next != "(" {
				verb = x.Word
			}
		case verb != "SET":
		case previous == "SET" && (x.Word == "NAMES" || x.Word == "CHARACTER" || x.Word == "CHARSET"):
			names = append(names, "character_set_client", "character_set_results", "collation_connection")
		case x.Word == "TRANSACTION":
			names = append(names, "transaction_isolation", "transaction_read_only", "tx_isolation", "tx_read_only")
		case name == "" || next != "=" && next != ":=":
		case previous == "SESSION", previous == "LOCAL", previous == "@@", previous == "." && t.at(i-3).Word == "@@",
			(previous == "SET" || previous == ",") && !local[name]:
			names = append(names, name)
		}
	}
	return names
}
