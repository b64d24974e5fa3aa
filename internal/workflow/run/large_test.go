package run

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// onShards returns a record with the reservations and the positions of a cutover on n shards.
func onShards(n int) *workflowv1.Workflow {
	w := &workflowv1.Workflow{
		Id: new(fmt.Sprint("shop.shards-", n)), Kind: new("reshard"), Facts: workflow.Facts{},
		State: workflowv1.State_STATE_PENDING.Enum(),
	}
	random := rand.New(rand.NewPCG(1, uint64(n)))
	for i := range n {
		w.Reservations = append(w.Reservations, fmt.Sprintf("rows:k%d/%04x-%04x", n, i, i+1))
		position := fmt.Sprintf("%016x%016x:1-%d", random.Uint64(), random.Uint64(), random.Uint32())
		w.Facts[fmt.Sprint("end ", i)] = workflow.Text(position)
	}
	return w
}

func TestLargeRecords(t *testing.T) {
	ctx := t.Context()
	log := slog.New(slog.DiscardHandler)
	tp := topo.New(mem.New())
	journal := NewJournal(tp, log)
	w := onShards(3072)
	if _, err := journal.create(ctx, w); err != nil {
		t.Fatal(err)
	}
	stored, err := journal.Get(ctx, w.GetId())
	if err != nil || len(stored.GetFacts()) != len(w.GetFacts()) {
		t.Errorf("read %d facts, want %d: %v", len(stored.GetFacts()), len(w.GetFacts()), err)
	}

	noise := make([]byte, workflow.MaxCompressedBytes+1)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it cannot fail
	w = onShards(1)
	w.Facts["noise"] = workflow.Data(noise)
	if _, err := journal.create(ctx, w); !errcode.Has(err, errcode.WorkflowInvalid) {
		t.Errorf("facts that do not compress: %v", err)
	}
}
