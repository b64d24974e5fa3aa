package exec_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/base/traces"
	"github.com/pelorusdb/pelorus/internal/gateway/dml"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/gateway/overload"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// readCatalog reads the table definitions from the server.
func (f *serverSession) readCatalog(t *testing.T) {
	t.Helper()
	var databases []*catalog.Database
	for _, name := range []string{"shop", "main"} {
		shard, err := infoschema.Reader{DBName: name, Query: func(sql string, row func([]string)) error {
			_, rows, err := f.scratch.QueryAll(t.Context(), sql)
			for _, values := range rows {
				fields := make([]string, len(values))
				for i, v := range values {
					fields[i] = v.String()
				}
				row(fields)
			}
			return err
		}}.Shard("0")
		if err != nil {
			t.Fatal(err)
		}
		databases = append(databases, catalog.Merge(name, shard))
	}
	f.catalog = catalog.New(1, databases...)
}

func (f *serverSession) KeepsConns() bool          { return true }
func (f *serverSession) Interrupted() error        { return nil }
func (f *serverSession) Catalog() *catalog.Catalog { return f.catalog }

func (f *serverSession) ColumnTypes(ctx context.Context, sh exec.ShardRef, query []byte) ([]gather.Column, error) {
	return gather.Describe(ctx, f.conns[f.resolve(sh)], nil, query)
}

func (f *serverSession) Finisher(ctx context.Context, _ *plan.Gather) (exec.Finisher, error) {
	quota, err := gather.NewManager(gather.Limits{Rows: 1 << 20, Bytes: 1 << 30}, prometheus.NewRegistry()).Admit(ctx,
		&overload.Statement{}, true)
	return &finisher{f.scratch, gather.NewWorkspace(f.scratch, "SET NAMES utf8mb4", false), quota}, err
}

type finisher struct {
	conn  *client.Conn
	space *gather.Workspace
	quota *gather.Quota
}

func (f *finisher) Workspace() *gather.Workspace { return f.space }
func (f *finisher) Quota() *gather.Quota         { return f.quota }
func (f *finisher) StartSpan(string) traces.Span { return traces.Span{} }

func (f *finisher) Define(ctx context.Context, sql []byte) ([]gather.Column, error) {
	return f.space.Define(ctx, sql)
}

func (f *finisher) Final(ctx context.Context, sql []byte, _ func(string) string, _ *uint64) (exec.Rows, error) {
	return f.conn.QueryBytes(ctx, sql)
}

func (f *finisher) Close(err error) error {
	if !f.space.Close(context.Background()) {
		return errors.Join(err, errors.New("the temporary tables were not dropped"))
	}
	return err
}

// EnterStep sets a savepoint on every shard.
func (f *serverSession) EnterStep(ctx context.Context) (func(error) error, error) {
	f.steps++
	name := fmt.Sprint("step", f.steps)
	everywhere := func(sql string) (err error) {
		for sh, c := range f.conns {
			if !f.begun[sh] && err == nil {
				f.begun[sh] = true
				_, err = c.Exec(ctx, "BEGIN")
			}
			if err == nil {
				_, err = c.Exec(ctx, sql)
			}
		}
		return err
	}
	return func(err error) error {
		if err != nil {
			return errors.Join(err, everywhere("ROLLBACK TO "+name))
		}
		return nil
	}, everywhere("SAVEPOINT " + name)
}

func (f *serverSession) Validate(context.Context, exec.ShardRef, []byte) error { return nil }
func (f *serverSession) Diagnostics() *[]dml.Warning                           { return new([]dml.Warning) }
func (f *serverSession) CountsMatchedRows() bool                               { return false }

// Peek uses the session's own connection, because there is no other writer.
func (f *serverSession) Peek(ctx context.Context, sh exec.ShardRef, sql []byte, _ dml.PeekMode, _ bool) (bool, error) {
	_, rows, err := f.conns[sh].QueryAll(ctx, string(sql))
	return len(rows) > 0, err
}

func (f *serverSession) HasInfoStrings() bool { return true }
func (f *serverSession) Prepared() bool       { return false }
func (f *serverSession) SetFoundRows(uint64)  {}
func (f *serverSession) CanSend() bool        { return false }

func (f *serverSession) Send(ctx context.Context, sh exec.ShardRef, q exec.Query) func() (exec.Rows, error) {
	return func() (exec.Rows, error) { return f.Query(ctx, sh, q) }
}

func (f *serverSession) WithCounter(
	context.Context, autoinc.Table, func(context.Context, *autoinc.Counters, *autoinc.Table) error,
) error {
	return errors.New("the test tables use sequences")
}

func (f *serverSession) Collations() *sync.Map { return new(sync.Map) }

func (f *serverSession) Releases() *exec.Releases { return new(exec.Releases) }

func (f *serverSession) QueryIndex(context.Context, exec.ShardRef, exec.IndexQuery) ([][][]byte, error) {
	return nil, errors.New("the test tables have no global indexes")
}

func (f *serverSession) HasAllCommits(context.Context, exec.ShardRef) bool { return true }

func (f *serverSession) ReadInSnapshot(_ context.Context, read func() error, _ func()) error {
	return read()
}

func (f *serverSession) HasRead(exec.ShardRef) bool { return false }

func (*serverSession) ProveKeyChecks() (wait func()) { return func() {} }

func (f *serverSession) NoteRemovedParent() {}

func (f *serverSession) HasColumns(context.Context, exec.ShardRef, *catalog.Table) (bool, error) {
	return true, nil
}

func (*serverSession) CheckDefinition(context.Context, exec.ShardRef, *catalog.Table, bool) error {
	return nil
}

func (f *serverSession) HasPrivilegeOn(string, string) bool { return true }

func (f *serverSession) TablesLocked() bool { return false }

func (f *serverSession) WatchMoves([]exec.ShardRef, bool) error { return nil }

func (f *serverSession) WatchSource() (bool, func()) { return false, func() {} }

func (f *serverSession) NoteVacated(exec.ShardRef) error { return nil }

func (f *serverSession) NoteArrival(exec.ShardRef, *vschema.Table, [][]byte) error { return nil }
func (f *serverSession) Regenerations() int                                        { return 0 }

func (f *serverSession) Describers(databases []string) (list []exec.Describer) {
	for _, name := range databases {
		if shards, err := f.Shards(name); err == nil && len(shards) > 0 {
			list = append(list, exec.Describer{Shard: exec.AnyOf(name, shards), Databases: []string{name}})
		}
	}
	return list
}

// QueryLatest uses the session's connection, because these tests have no concurrent writers.
func (f *serverSession) QueryLatest(ctx context.Context, sh exec.ShardRef, q exec.Query, _ bool) (exec.Rows, error) {
	return f.Query(ctx, sh, q)
}

func (f *serverSession) IsUp(exec.ShardRef) bool             { return true }
func (f *serverSession) HasWrittenInputs() bool              { return true }
func (f *serverSession) HasWritten() bool                    { return true }
func (f *serverSession) NoteDuplicate(exec.ShardRef, []byte) {}
func (f *serverSession) MayReadUncommitted(string) bool      { return false }
func (f *serverSession) ReadsWithoutLocks(string) bool       { return false }

// ExactDefault is a fake, which trusts the catalog.
func (*serverSession) ExactDefault(
	_ context.Context, _ exec.ShardRef, _ string, c *catalog.Column, _ bool,
) (string, error) {
	return c.DefaultSQL(), nil
}
