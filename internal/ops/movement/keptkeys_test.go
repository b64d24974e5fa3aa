package movement

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

func TestKeptKeysError(t *testing.T) {
	refusal := &wire.MySQLError{}
	for name, c := range map[string]struct {
		cause                  error
		isCancel, force, fails bool
	}{
		"refused cancel":                  {cause: refusal, isCancel: true, fails: true},
		"forced refused cancel":           {cause: refusal, isCancel: true, force: true},
		"complete with duplicates":        {cause: errDuplicates, fails: true},
		"forced complete with duplicates": {cause: errDuplicates, force: true, fails: true},
		"complete loses a connection":     {cause: io.EOF, fails: true},
		"cancel loses a connection":       {cause: io.EOF, isCancel: true, fails: true},
		"forced cancel":                   {cause: io.EOF, isCancel: true, force: true},
	} {
		err := keptKeysError("table t", c.cause, c.isCancel, c.force, true)
		if (err != nil) != c.fails {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestShareValue(t *testing.T) {
	listOf := func(values []string, end error) iter.Seq2[string, error] {
		return func(yield func(string, error) bool) {
			for _, v := range values {
				if !yield(v, nil) {
					return
				}
			}
			if end != nil {
				yield("", end)
			}
		}
	}
	rng := testenv.Rand(t)
	for range 1000 {
		var lists []iter.Seq2[string, error]
		var earlier []string
		want := false
		for range 1 + rng.IntN(5) {
			values := make([]string, rng.IntN(8))
			for i := range values {
				values[i] = fmt.Sprint(rng.IntN(80))
				want = want || slices.Contains(earlier, values[i])
			}
			slices.Sort(values)
			earlier = append(earlier, values...)
			lists = append(lists, listOf(values, nil))
		}
		if got, err := shareValue(t.Context(), lists); got != want || err != nil {
			t.Fatalf("%v: got %t, %v", earlier, got, err)
		}
	}
	broken := []iter.Seq2[string, error]{listOf([]string{"a"}, io.EOF), listOf([]string{"b"}, nil)}
	if _, err := shareValue(t.Context(), broken); !errors.Is(err, io.EOF) {
		t.Errorf("a list that breaks off gives %v", err)
	}
}

func TestChangeOfKeepData(t *testing.T) {
	const waiting, running = workflowv1.State_STATE_WAITING, workflowv1.State_STATE_RUNNING
	for name, c := range map[string]struct {
		state                    workflowv1.State
		step                     string
		before, after, isAllowed bool
	}{
		"given up while waiting":    {waiting, keepStep, true, false, true},
		"given up while running":    {running, keepStep, true, false, false},
		"given up too late":         {waiting, "unblock writes", true, false, false},
		"continued after giving up": {running, keepStep, false, false, true},
		"kept after giving up":      {waiting, keepStep, false, true, false},
	} {
		args, err := anypb.New(&reshardv1.CancelArgs{KeepData: &c.before})
		if err != nil {
			t.Fatal(err)
		}
		keeps, err := hasKeepingSteps(&workflowv1.Workflow{State: &c.state, Operation: &workflowv1.Operation{
			Cancels: new(true), Args: args,
			Steps: []*workflowv1.Step{{Name: &c.step, State: workflowv1.StepState_STEP_STATE_PENDING.Enum()}},
		}}, c.after)
		if keeps != c.isAllowed || (err == nil) != c.isAllowed {
			t.Errorf("%s: got %t, %v", name, keeps, err)
		}
	}
}
