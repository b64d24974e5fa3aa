package exec_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

var errNoPrimary = errors.New("the shard has no primary")

// primariesDown is a session in which every query for a global index fails.
type primariesDown struct {
	*fake
	access  exec.IndexAccess
	queries []exec.IndexQuery
}

func (s *primariesDown) IndexAccess(*globalindex.Index, bool) exec.IndexAccess { return s.access }

func (s *primariesDown) Collations() *sync.Map { return new(sync.Map) }

func (s *primariesDown) QueryIndex(_ context.Context, _ exec.ShardRef, q exec.IndexQuery) ([][][]byte, error) {
	s.queries = append(s.queries, q)
	return nil, errNoPrimary
}

// indexedEnv has two shards, and a table with readable global indexes on id and code.
func indexedEnv(t *testing.T) plan.Env {
	const document = `{"sharded": true, "vindexes": {"hash": {"type": "hash"}},
		"tables": {"parcel": {"column_vindexes": [{"column": "owner", "name": "hash"}]}}}`
	inputs := map[string]vschema.Input{"post": {JSON: document, Shards: []string{"-80", "80-"}}}
	cluster, problems := vschema.NewCluster(inputs, "", 1)
	if len(problems) > 0 {
		t.Fatal(problems)
	}
	shard := catalogtest.Shard(catalogtest.MySQL, "post",
		"parcel (owner bigint, id bigint primary key, code varchar(9) unique)")
	env := plan.Env{
		VSchema: cluster, Catalog: catalog.New(1, catalog.Merge("post", shard)), Database: "post",
		Mode: parse.Mode{Version: 90700},
	}
	for i, x := range globalindex.Compare(env.Schema(), "post").Wanted {
		name := globalindex.TableName(uint64(i))
		shard.Tables[name] = catalogtest.IndexTable(name, catalog.Readable, x.Identity)
	}
	env.Catalog = catalog.New(2, catalog.Merge("post", shard))
	return env
}

// TestSearchWithoutPrimaries checks that a replica read scatters at once if it cannot read the
// entries, or the weights of a string.
func TestSearchWithoutPrimaries(t *testing.T) {
	env := indexedEnv(t)
	for _, sql := range []string{"SELECT * FROM parcel WHERE id = 1", "SELECT * FROM parcel WHERE code = 'a'"} {
		src := []byte(sql)
		_, slots, _ := parse.Fingerprint(src, env.Mode, nil)
		stmt, err := parse.Parse(src, env.Mode)
		if err != nil {
			t.Fatal(err)
		}
		p, err := planner.Build(src, slots, stmt, env)
		if err != nil || p.Shortcut == nil {
			t.Fatalf("%s has no shortcut: %v", sql, err)
		}
		for _, test := range []struct {
			name    string
			access  exec.IndexAccess
			queries int
			err     error
		}{
			{"on primaries", exec.IndexAccess{Usable: true}, 1, errNoPrimary},
			{"on replicas", exec.IndexAccess{Usable: true, Optional: true}, 1, nil},
			{"on old replicas", exec.IndexAccess{Optional: true}, 0, nil},
		} {
			session := &primariesDown{fake: newFake(t, "-80", "80-"), access: test.access}
			executor := exec.NewExecutor(&p.Env, exec.Input{Src: src, Slots: slots}, session)
			located, err := executor.Locate(t.Context(), p.Shortcut.Search, false)
			if !errors.Is(err, test.err) || len(session.queries) != test.queries {
				t.Fatalf("%s %s: %d queries, error %v", sql, test.name, len(session.queries), err)
			}
			if err == nil && !slices.Equal(located.Shards(), []int{0, 1}) {
				t.Errorf("%s %s asks the shards %v, want both", sql, test.name, located.Shards())
			}
			for _, q := range session.queries {
				if q.NoWait != test.access.Optional {
					t.Errorf("%s %s: NoWait is %t for %s", sql, test.name, q.NoWait, q.Read)
				}
			}
		}
	}
}
