package indexddl

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// recorder implements Servers. It notes each request as one word.
type recorder struct {
	words []string
	// fails is the word of the requests that fail. "rows" makes each check find a row instead.
	fails string
}

func (r *recorder) note(word string) error {
	r.words = append(r.words, word)
	if word == r.fails {
		return errors.New("injected")
	}
	return nil
}

var randomName = regexp.MustCompile(reserved.IndexTablePrefix + "[0-9a-f]{16}")

func (r *recorder) Run(_ context.Context, steps []globalindex.Step) error {
	table := "old"
	if randomName.MatchString(steps[0].SQL) {
		table = "new"
	}
	switch sql := steps[0].SQL; {
	case strings.HasPrefix(sql, "CREATE"):
		return r.note("create")
	case strings.HasPrefix(sql, "DROP"):
		return r.note("drop-" + table)
	case strings.HasSuffix(sql, "TO readable"):
		return r.note("readable")
	case strings.Contains(sql, "COMMENT"):
		_, comment, _ := strings.Cut(sql, "pelorus:index ")
		return r.note("serve-" + strings.NewReplacer("/", "", " ", "", "'", "").Replace(comment))
	}
	return nil // the steps that retire a table
}

func (r *recorder) HasRows(context.Context, globalindex.Check) (bool, error) {
	return r.fails == "rows", r.note("check")
}

func (r *recorder) Announce(context.Context, []string) error { return r.note("announce") }

func (r *recorder) Schema(context.Context) (*catalog.Database, error) { return nil, r.note("schema") }

func TestOrder(t *testing.T) {
	from := catalog.IndexIdentity{Table: "t"}
	old := []*catalog.IndexTable{{Name: "old", Identities: []catalog.IndexIdentity{from}}}
	index := []*globalindex.Index{{Table: &vschema.Table{Name: "t"}, Identity: from}}
	renames := []globalindex.Rename{{Table: old[0], From: from, To: catalog.IndexIdentity{Table: "u"}}}
	tables := []string{"t"}
	changes := map[string]*globalindex.Change{
		"nothing":  {},
		"create":   {Create: index, Proof: globalindex.AbsentBefore},
		"replace":  {Tables: tables, Create: index, Proof: globalindex.EmptyAfter, Drop: old},
		"vschema":  {Create: index, Proof: globalindex.EmptyAfter},
		"truncate": {Create: index, Proof: globalindex.Truncated, Replaced: old},
		"rename":   {Tables: tables, Renames: renames},
		"drop":     {Orphaned: old},
	}
	for _, c := range []struct{ change, fails, want string }{
		{"nothing", "", "RUN"},
		{"create", "", "create announce check RUN readable"},
		{"create", "announce", "create announce drop-new RUN"},
		{"create", "rows", "create announce check drop-new RUN"},
		{"create", "check", "create announce check drop-new RUN"},
		{"create", "RUN", "create announce check RUN drop-new"},
		{"replace", "", "create announce drop-old RUN announce check readable"},
		{"replace", "rows", "create announce drop-old RUN announce check drop-new"},
		{"replace", "drop-old", "create announce drop-old drop-new announce"},
		{"vschema", "", "create announce RUN check readable"},
		{"truncate", "", "create announce drop-old RUN readable"},
		{"truncate", "announce", "create announce drop-new RUN"},
		{"rename", "", "serve-tu announce RUN announce serve-u"},
		{"rename", "announce", "serve-tu announce drop-old RUN"},
		{"rename", "RUN", "serve-tu announce RUN drop-old"},
		{"drop", "", "RUN check drop-old"},
		{"drop", "rows", "RUN check"},
	} {
		r := &recorder{fails: c.fails}
		if o, err := Begin(t.Context(), r, changes[c.change], slog.New(slog.DiscardHandler)); err == nil {
			o.End(t.Context(), r.note("RUN") == nil)
		}
		if got := strings.Join(slices.Compact(r.words), " "); got != c.want {
			t.Errorf("%s with a failure of %q:\n got %s\nwant %s", c.change, c.fails, got, c.want)
		}
	}
}
