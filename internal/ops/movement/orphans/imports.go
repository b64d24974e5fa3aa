package orphans

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

const (
	// sourceTimeout limits the check of a former source, which has often been shut down.
	sourceTimeout = 3 * time.Second
	// maxListedAccounts limits the names in one finding.
	maxListedAccounts = 5
)

// checkImports looks for the temporary accounts of finished imports. The record of such a workflow
// still has the address and the password with which the import began.
func (f *finder) checkImports(ctx context.Context, open []topo.WorkflowEntry) error {
	finished, err := f.Topo.FinishedWorkflows(ctx, "")
	if err != nil {
		return err
	}
	var checks []func()
	seen := map[[2]string]bool{}
	for _, entry := range slices.Backward(finished) { // the latest use of a name comes first
		id := entry.Record.GetId()
		spec := new(reshardv1.ImportSpec)
		isImport := entry.Record.GetSpec().UnmarshalTo(spec) == nil
		// A new import of the same name has accounts with the same prefix, and drops them all.
		isReopened := slices.ContainsFunc(open, func(w topo.WorkflowEntry) bool { return w.Record.GetId() == id })
		key := [2]string{id, external.Addr(spec.GetFirstSource())}
		if !isImport || isReopened || seen[key] {
			continue
		}
		seen[key] = true
		leftOn, _ := workflow.Facts(entry.Record.GetFacts()).Text(movement.FactLeftAccounts)
		checks = append(checks, func() { f.checkSource(ctx, id, spec.GetFirstSource(), leftOn) })
	}
	fanout.Do(maxConcurrentShards, checks, func(_ int, check func()) { check() })
	return nil
}

// checkSource reports the accounts of one finished import. leftOn is the address at which the
// workflow knows that it may have left some, or "".
func (f *finder) checkSource(ctx context.Context, id string, source *topov1.ExternalServer, leftOn string) {
	var accounts []string
	err := f.onSource(ctx, source, func(ctx context.Context, conn *client.Conn) (err error) {
		accounts, err = external.ListAccounts(ctx, conn, id)
		return err
	})
	if len(accounts) > 0 {
		f.add(Orphan{
			Kind: SourceAccounts, Where: external.Addr(source),
			What:   "import " + id + " has left " + prose.List(accounts, maxListedAccounts),
			Hint:   "run `pelorus workflow doctor --fix`, or DROP USER on that server's primary",
			Remove: func(ctx context.Context) error { return f.dropAccounts(ctx, id, source) },
		})
	}
	isChecked := err == nil && leftOn == external.Addr(source)
	if leftOn != "" && !isChecked {
		// Nothing can clear this finding if the server is gone for good, so it must not count.
		f.add(Orphan{
			Kind: SourceAccounts, Where: leftOn, Kept: true,
			What: "import " + id + " may have left accounts whose names start with " + external.AccountPrefix(id),
			Hint: "the server cannot be checked; if it still exists, drop them there",
		})
	}
}

func (f *finder) dropAccounts(ctx context.Context, id string, source *topov1.ExternalServer) error {
	return f.onSource(ctx, source, func(ctx context.Context, conn *client.Conn) error {
		if open, err := f.Topo.OpenWorkflows(ctx, ""); err != nil {
			return err
		} else if slices.ContainsFunc(open, func(w topo.WorkflowEntry) bool { return w.Record.GetId() == id }) {
			return fmt.Errorf("a new workflow %s may use these accounts", id)
		}
		kept, err := external.DropAccounts(ctx, conn, id)
		if err == nil && len(kept) > 0 {
			err = fmt.Errorf("cannot drop %s", prose.List(kept, maxListedAccounts))
		}
		return err
	})
}

func (f *finder) onSource(
	ctx context.Context, source *topov1.ExternalServer, use func(context.Context, *client.Conn) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	conn, err := external.DialImporter(ctx, source, f.Login, client.Config{})
	if err != nil {
		return err
	}
	defer conn.Close()
	return use(ctx, conn)
}
