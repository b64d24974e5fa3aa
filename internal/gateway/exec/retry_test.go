package exec_test

import (
	"context"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// retrySession is a session that supports statement retries and records writes to an autocommit
// lookup table.
type retrySession struct {
	*fake
	memo   map[string]any
	lookup []string // statements sent to the lookup table
}

func (r *retrySession) Memoize(key string, got any) { r.memo[key] = got }
func (r *retrySession) Memoized(key string) (any, bool) {
	got, ok := r.memo[key]
	delete(r.memo, key)
	return got, ok
}

func (r *retrySession) Autonomous(_ context.Context, sh exec.ShardRef, q exec.Query) (exec.Rows, error) {
	r.lookup = append(r.lookup, sh.Shard+": "+string(q.SQL))
	r.open++
	return &fakeRows{f: r.fake, write: true}, nil
}

func (*retrySession) EnterStep(context.Context) (func(error) error, error) {
	return func(err error) error { return err }, nil
}

func (*retrySession) Diagnostics() *[]dml.Warning { return new([]dml.Warning) }

// TestRetriedInsertSkipsWrittenLookupRows checks that a retry does not insert the lookup rows of an
// earlier attempt again, even if the lookup table was resharded in between.
func TestRetriedInsertSkipsWrittenLookupRows(t *testing.T) {
	cluster, errs := vschema.NewCluster(map[string]vschema.Input{
		"main": {
			Shards: []string{"-"},
			JSON:   `{"sharded": true, "vindexes": {"x": {"type": "xxhash"}}, "tables": {"by_mail": {"column_vindexes": [{"column": "mail", "name": "x"}]}}}`,
		},
		"shop": {
			Shards: []string{"-"},
			JSON: `{"sharded": true, "vindexes": {"hash": {"type": "hash"}, "by_mail": {"type": "lookup_unique", "owner": "person",
				"params": {"table": "main.by_mail", "from": "mail", "to": "kid", "autocommit": "true"}}},
			"tables": {"person": {"column_vindexes": [{"column": "id", "name": "hash"}, {"column": "mail", "name": "by_mail"}]}}}`,
		},
	}, "", 1)
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	src := []byte("INSERT INTO person (id, mail) VALUES (1, 'a@x'), (2, 'b@x'), (3, 'c@x'), (4, 'd@x')")
	_, slots, _ := parse.Fingerprint(src, parse.Mode{}, nil)
	p := must(planner.Build(src, slots, must(parse.Parse(src, parse.Mode{})),
		plan.Env{VSchema: cluster, Database: "shop", Catalog: catalogtest.New(map[string][]string{
			"shop": {"person (id bigint primary key, mail varchar(9))"},
		})}))
	s := &retrySession{fake: newFake(t, "-"), memo: map[string]any{}}
	if _, err := dml.Run(t.Context(), p, exec.Input{Src: src, Slots: slots}, s, &result{}); err != nil ||
		len(s.lookup) != 1 {
		t.Fatalf("first attempt: %v, lookup statements %q", err, s.lookup)
	}
	s.shards = newFake(t, "-80", "80-").shards
	if _, err := dml.Run(t.Context(), p, exec.Input{Src: src, Slots: slots}, s, &result{}); err != nil ||
		len(s.lookup) != 1 {
		t.Errorf("second attempt: %v, lookup statements %q", err, s.lookup)
	}
}
