//go:build failpoint

package node

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"

	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// addCrashes makes a workflow lose its executor at each point before, inside and after a step, the
// first time that an operation of its kind gets there. It is for tests.
//
// PELORUS_WORKFLOW_CRASHES names a directory. It gets a subdirectory for each kind of workflow,
// with a file for each point that has been used.
func addCrashes(cfg *run.Config) {
	dir := os.Getenv("PELORUS_WORKFLOW_CRASHES")
	if dir == "" {
		return
	}
	for _, kind := range cfg.Kinds {
		_ = os.Mkdir(filepath.Join(dir, kind.Name()), 0o700) // another node may have created it
	}
	cfg.Failpoint = func(p run.Point) error {
		if p.At == run.BeforeWrite || p.At == run.AfterWrite { // these do not depend on the kind
			return nil
		}
		name := url.QueryEscape(fmt.Sprintf("%s %s %s %s %t", p.Operation, p.At, p.Step, p.Name, p.Rollback))
		mark, err := os.OpenFile(filepath.Join(dir, p.Kind, name), os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return nil // the point has been used
		}
		_ = mark.Close() // nothing was written
		return run.ErrCrashed
	}
}
