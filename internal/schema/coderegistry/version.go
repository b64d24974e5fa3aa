package coderegistry

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Settings has the variables that a server saves with a definition, as it prints them.
type Settings struct {
	SQLMode string `json:"sql_mode,omitempty"`
	// Charset is character_set_client.
	Charset string `json:"charset,omitempty"`
	// Collation is collation_connection. In a record, "" admits any.
	Collation string `json:"collation,omitempty"`
	TimeZone  string `json:"time_zone,omitempty"`
}

// neutralModes lists the flags of sql_mode that change neither what a statement reads nor what it
// writes. The flavors and versions differ in them.
var neutralModes = []string{
	"", "NO_AUTO_CREATE_USER", "NO_DIR_IN_CREATE", "NO_ENGINE_SUBSTITUTION", "NO_FIELD_OPTIONS", "NO_KEY_OPTIONS",
	"NO_TABLE_OPTIONS", "ONLY_FULL_GROUP_BY",
}

// savedWith returns the settings that an object of a kind keeps, in one spelling for all servers.
func (s Settings) savedWith(kind string) Settings {
	flags := slices.DeleteFunc(strings.Split(s.SQLMode, ","), func(flag string) bool {
		return slices.Contains(neutralModes, flag)
	})
	slices.Sort(flags)
	s.SQLMode = strings.Join(flags, ",")
	s.Charset = strings.Replace(s.Charset, "utf8mb3", "utf8", 1)
	s.Collation = strings.Replace(s.Collation, "utf8mb3", "utf8", 1)
	s.TimeZone = strings.ToUpper(s.TimeZone)
	if kind != catalog.Event {
		s.TimeZone = ""
	}
	return s
}

// version is one definition of an object.
type version struct {
	// Name is the result of nameDigest. No report is compared with it.
	Name string `json:"name,omitempty"`
	// Code is a digest of the parameters' names and the body. A view has Uses instead.
	Code string `json:"code,omitempty"`
	// Uses has the digests of the names that a view may use, separated by spaces.
	Uses string `json:"uses,omitempty"`
	// Header is a digest of the parameter list, a trigger's time and events, or a check option.
	Header string `json:"header,omitempty"`
	// Table is that of a trigger.
	Table string `json:"table,omitempty"`
	// Account is the server account of the definer, without its host.
	Account string `json:"account"`
	// Host is that of a definer that is no user of the cluster. A copy passes to the user with the
	// same name and host, or else to the owner of the database. In a record, "" admits any.
	Host    string `json:"host,omitempty"`
	Invoker bool   `json:"invoker,omitempty"`
	// OnSource is true for code on the source of an import. Its Account is one of that server, and
	// must not pass for a user of the cluster with the same name.
	OnSource bool `json:"on_source,omitempty"`
	Settings
	schedule
}

// nameDigest tells apart the routines and events whose names have the same key. It returns "" for a
// name in ASCII, and for a view, which ALTER defines anew.
func nameDigest(kind, name string) string {
	const length = 12
	if kind == stored.View || !strings.Contains(asciiOf(name), "?") {
		return ""
	}
	return digestOf("name", []string{strings.ToLower(name)})[:length]
}

// report is an object as a server describes it. The zero value is in no record.
type report struct {
	// version has neither Code nor Uses.
	version
	// codes has the values that Code may have.
	codes []string
	// uses has, for each name in a view, the digests of which Uses must have one.
	uses [][]string
	// lacksHeader is true for a routine of a catalog, which has only normalized types.
	lacksHeader bool
}

// isIn reports whether a record has a version that confirms r.
func (r report) isIn(record []byte) bool { return len(r.matches(record)) > 0 }

// matches returns the versions that confirm r, whatever their schedules are.
func (r report) matches(record []byte) []version {
	confirms := func(v version) bool {
		wanted := r.version
		wanted.Name = v.Name
		wanted.schedule = v.schedule
		wanted.Code = v.Code
		wanted.Uses = v.Uses
		if v.Collation == "" {
			wanted.Collation = ""
		}
		if v.Host == "" {
			wanted.Host = ""
		}
		// With lower_case_table_names, a server does not keep the client's spelling.
		if strings.EqualFold(v.Table, r.Table) {
			wanted.Table = v.Table
		}
		if r.lacksHeader {
			wanted.Header = v.Header
		}
		if wanted != v || !slices.Contains(r.codes, v.Code) {
			return false
		}
		allowed := strings.Fields(v.Uses)
		isAllowed := func(digest string) bool { return slices.Contains(allowed, digest) }
		return !slices.ContainsFunc(r.uses, func(name []string) bool { return !slices.ContainsFunc(name, isAllowed) })
	}
	return slices.DeleteFunc(decode(record), func(v version) bool { return !confirms(v) })
}

func reportOfRoutine(code *catalog.Routine, timeZone string, isMariaDB bool) report {
	mode := parse.Mode{MariaDB: isMariaDB, Version: parse.AnyVersion}.WithSQLMode(code.SQLMode)
	s := source{text: []byte(code.Body), body: parse.Span{End: len(code.Body)}, mode: mode}
	for _, p := range code.Params {
		s.params = append(s.params, p.Name)
	}
	// A genuine definition has no executable comment left. With one, a forged definition could add
	// tokens that the digest lacks, or hide some that it has, such as a WHERE clause.
	if !parse.IsUnambiguous(s.text, mode) {
		return report{}
	}
	settings := Settings{code.SQLMode, code.Charsets.Client, code.Charsets.Connection, timeZone}.savedWith(code.Kind)
	return report{
		version: version{
			Account: accountOf(code.Definer), Host: foreignHostOf(code.Definer), Invoker: code.Invoker,
			Settings: settings,
		},
		codes: s.digests(), lacksHeader: true,
	}
}

func reportOfTrigger(table string, t *catalog.Trigger, isMariaDB bool) report {
	body := &catalog.Routine{Body: t.Body, SQLMode: t.SQLMode, Charsets: t.Charsets, Definer: t.Definer}
	r := reportOfRoutine(body, "", isMariaDB)
	r.Header = headerOf([]string{t.Event, t.Timing})
	r.lacksHeader = false
	r.Table = asciiOf(table)
	return r
}

// headerOf returns version.Header for its parts.
func headerOf(parts []string) string {
	if len(parts) == 0 {
		return ""
	}
	return digestOf("header", parts)
}
