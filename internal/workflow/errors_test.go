package workflow_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// failedWith returns a workflow that was rolled back after its only step returned err.
func failedWith(t *testing.T, err error) *workflowv1.Workflow {
	t.Helper()
	only := workflow.Step{Name: "copy", Changes: "nothing", ReadOnly: true, Tries: 1}
	w := apply(t, created(t, workflow.Operation{Name: "run", Steps: []workflow.Step{only}}), take(1))
	out := outcome(w, err.Error())
	out.Detail = apierr.Detail(err)
	return apply(t, w, out)
}

func TestJournalKeepsTheCause(t *testing.T) {
	output := strings.Repeat("[00] Connecting to MariaDB server host: localhost\n", 30)
	w := failedWith(t, errors.New("back up the server: exit status 1: "+output+"[00] Failed to connect"))
	got := w.GetOperation().GetError()
	if !strings.HasPrefix(got, `step "copy": back up the server`) ||
		!strings.HasSuffix(got, "; [00] Failed to connect") {
		t.Errorf("got %q", got)
	}
	w = failedWith(t, errors.Join(errors.New("zone1-101 does not respond"), errors.New("zone1-102 lags")))
	if got := w.GetOperation().GetError(); got != `step "copy": zone1-101 does not respond; zone1-102 lags` {
		t.Errorf("joined errors: got %q", got)
	}
}

func TestJournalKeepsCodes(t *testing.T) {
	cause := errcode.Wrap(errcode.RowDoesNotFit, wire.Errorf(errno.DuplicateEntry, "Duplicate entry"), "id = 1", "t")
	// The code is in the part of the text that the journal omits.
	padding := strings.Repeat("x", 1000)
	w := failedWith(t, fmt.Errorf("%s: %w: %s", padding, cause, padding))
	for _, recorded := range []apierr.Recorded{w.GetOperation(), w.GetHistory()[0]} {
		if err := apierr.From(recorded); !errcode.Has(err, errcode.RowDoesNotFit) ||
			!errno.Is(err, errno.DuplicateEntry) {
			t.Errorf("%T: got %v", recorded, recorded.GetErrorDetail())
		}
	}
}
