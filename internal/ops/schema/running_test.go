package schema

import (
	"context"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

func TestAwaitStatements(t *testing.T) {
	lock := func(keyspace, table string) topo.Op {
		return topo.Op{Key: topo.LocksRange + statementLocks(keyspace, table) + "x"}
	}
	journaled := func(object, name string) topo.Op {
		w := &workflowv1.Workflow{Id: new(topo.DDLWorkflowID("shop", "x")), Kind: new(topo.DDLKind)}
		if object != "" {
			plan := `{"Statements": [{"Object": "` + object + `", "Objects": [{"Name": "` + name + `"}]}]}`
			w.Facts = workflow.Facts{"plan": workflow.Data([]byte(plan))}
		}
		value, err := proto.Marshal(w)
		if err != nil {
			t.Fatal(err)
		}
		return topo.Op{Key: topo.OpenWorkflowKey(w.GetId()), Value: value}
	}
	for name, tt := range map[string]struct {
		running topo.Op
		waits   bool
	}{
		"call":                    {lock("shop", anyTable), true},
		"another keyspace":        {lock("blog", anyTable), false},
		"ALTER of the table":      {lock("shop", "T"), true},
		"ALTER of another":        {lock("shop", "u"), false},
		"workflow without a plan": {journaled("", ""), true},
		"workflow of a procedure": {journaled("PROCEDURE", "p"), true},
		"workflow of the table":   {journaled("TABLE", "t"), true},
		"workflow of another":     {journaled("TABLE", "u"), false},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			tp := topo.New(mem.New())
			defer tp.Close()
			if err := tp.Commit(ctx, topo.Change{Do: []topo.Op{tt.running}}); err != nil {
				t.Fatal(err)
			}
			if err := AwaitStatements(ctx, tp, "shop", "t"); (err != nil) != tt.waits {
				t.Errorf("%s: got %v", name, err)
			}
		})
	}
}
