// Package catalogtest builds catalogs for unit tests from abbreviated definitions. Its functions
// panic on invalid input.
package catalogtest

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// Server versions for Shard.
const (
	MySQL   = "9.7.0"
	MariaDB = "10.11.14-MariaDB"
)

const defaultCollation = "utf8mb4_0900_ai_ci"

// New returns a MySQL catalog with the given definitions per keyspace. See Table for their syntax.
func New(keyspaces map[string][]string) *catalog.Catalog {
	var all []*catalog.Keyspace
	for name, definitions := range keyspaces {
		all = append(all, catalog.Merge(name, Shard(MySQL, name, definitions...)))
	}
	return catalog.New(1, all...)
}

// Shard returns the schema of one shard. The caller may add triggers, foreign keys and routines
// before passing it to catalog.Merge.
func Shard(version, database string, definitions ...string) *catalog.Shard {
	f, _, err := flavor.Detect(version)
	if err != nil {
		panic(err)
	}
	s := &catalog.Shard{Name: "-", Tables: map[string]*catalog.Table{}}
	s.Database = catalog.Database{Flavor: f, DBName: database, Charset: "utf8mb4", Collation: defaultCollation}
	for _, d := range definitions {
		t := Table(d)
		s.Tables[t.Name] = t
	}
	return s
}

// Table builds a table or view. A leading CREATE TABLE is optional, and the default type is bigint.
//
//	t (id bigint primary key auto_increment, s varchar(9) collate utf8mb4_bin, unique (s(3)))
//	v (n bigint) as select count(*) from t
func Table(definition string) *catalog.Table {
	head, rest, _ := strings.Cut(definition, "(")
	names := strings.Fields(head)
	t := &catalog.Table{Name: strings.Trim(names[len(names)-1], "`"), Engine: "InnoDB", Collation: defaultCollation}
	items, rest := split(rest, ",")
	if rest = strings.TrimSpace(rest); strings.HasPrefix(strings.ToLower(rest), "as ") {
		t.Engine, t.View = "", &catalog.View{Definition: rest[3:], CheckOption: "NONE", Collation: defaultCollation}
	}
	for _, item := range items {
		switch kind := strings.ToLower(item[:strings.IndexAny(item+" ", "( ")]); kind {
		case "primary", "unique", "key", "index", "fulltext":
			_, list, _ := strings.Cut(item, "(")
			parts, _ := split(list, ",")
			addIndex(t, kind, parts...)
		case "foreign", "constraint", "check":
		default:
			addColumn(t, item)
		}
	}
	return t
}

func addIndex(t *catalog.Table, kind string, parts ...string) {
	index := catalog.Index{Unique: kind == "primary" || kind == "unique", Type: "BTREE"}
	for _, p := range parts {
		name, prefix, _ := strings.Cut(strings.TrimSuffix(p, ")"), "(")
		n, _ := strconv.Atoi(prefix)
		c := t.Column(strings.Trim(name, "` "))
		c.Nullable = c.Nullable && kind != "primary"
		index.Parts = append(index.Parts, catalog.IndexPart{Column: c.Name, Prefix: n})
	}
	index.Name = index.Parts[0].Column
	at := len(t.Indexes)
	switch kind {
	case "primary":
		index.Name, at = "PRIMARY", 0
	case "fulltext":
		index.Type = "FULLTEXT"
	}
	t.Indexes = slices.Insert(t.Indexes, at, index)
}

func addColumn(t *catalog.Table, item string) {
	words, _ := split(item, " \t\n")
	if len(words) == 1 {
		words = append(words, "bigint")
	}
	t.Columns = append(t.Columns, catalog.Column{Name: strings.Trim(words[0], "`"), Nullable: true})
	c := &t.Columns[len(t.Columns)-1]
	sql, collation := words[1], ""
	if !strings.Contains(sql, "'") {
		sql = strings.Replace(strings.ToLower(sql), "integer", "int", 1)
	}
	if k := catalog.ParseType(sql, "").Kind; k == value.KindString || k == value.KindEnum || k == value.KindSet {
		collation = defaultCollation
	}
	for i := 2; i < len(words); i++ {
		switch word := strings.ToLower(words[i]); word {
		case "unsigned", "zerofill":
			sql += " " + word
		case "collate":
			collation = words[i+1]
		case "not":
			c.Nullable = false
		case "default":
			if !strings.EqualFold(words[i+1], "null") {
				c.Default, c.DefaultIsExpr = words[i+1], !strings.ContainsAny(words[i+1][:1], "'-0123456789")
			}
		case "update":
			c.OnUpdate = words[i+1]
		case "as":
			c.Generated = words[i+1]
		case "stored":
			c.Stored = true
		case "invisible":
			c.Invisible = true
		case "auto_increment":
			c.AutoIncrement = true
		case "primary", "unique":
			addIndex(t, word, c.Name)
		}
	}
	c.Type = catalog.ParseType(sql, collation)
}

// split cuts text at separators outside quotes and parentheses. It stops at an unmatched closing
// parenthesis and returns the text after it.
func split(text, separators string) (items []string, rest string) {
	depth, start, quoted := 0, 0, false
	for i, c := range text + ")" {
		switch {
		case c == '\'':
			quoted = !quoted
		case quoted:
		case c == '(':
			depth++
		case c == ')' && depth > 0:
			depth--
		case c == ')' || depth == 0 && strings.ContainsRune(separators, c):
			if item := strings.TrimSpace(text[start:i]); item != "" {
				items = append(items, item)
			}
			start = i + 1
			if c == ')' {
				return items, text[min(start, len(text)):]
			}
		}
	}
	panic("unbalanced definition: " + text)
}
