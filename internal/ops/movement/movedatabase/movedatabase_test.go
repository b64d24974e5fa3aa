package movedatabase

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

func TestPending(t *testing.T) {
	const running, switched = movement.Running, movement.Switched
	done := func(name string) *workflowv1.Operation { return &workflowv1.Operation{Name: &name} }
	failed := func(name string, number uint32) *workflowv1.Operation {
		return &workflowv1.Operation{Name: &name, Number: &number, Rollback: new(true), Error: new("cause")}
	}
	for _, c := range []struct {
		name       string
		spec       *reshardv1.MoveDatabaseSpec
		stage      string
		generation uint32
		last       *workflowv1.Operation
		want       string
	}{
		{"created", nil, running, 1, done(run.FirstOperation), movement.Switch},
		{"manual", &reshardv1.MoveDatabaseSpec{NoSwitch: new(true)}, running, 1, done(run.FirstOperation), ""},
		{"second failure", nil, running, 1, failed(movement.Switch, 3), movement.Switch},
		{"third failure", nil, running, 1, failed(movement.Switch, 4), ""},
		{"rows differ", nil, running, 1, failed(movement.Verify, 2), ""},
		{"switched", nil, switched, 2, done(movement.Switch), movement.Complete},
		{"kept", &reshardv1.MoveDatabaseSpec{KeepOld: new(true)}, switched, 2, done(movement.Switch), ""},
		{"table left behind", nil, switched, 2, failed(movement.Complete, 3), ""},
		{"reversed", nil, running, 3, done(movement.Verify), ""},
	} {
		m := &reshardv1.Movement{Generation: &c.generation,
			State: reshardv1.MovementState_MOVEMENT_STATE_RUNNING.Enum()}
		if got := Pending(&workflowv1.Workflow{Stage: &c.stage, Operation: c.last}, c.spec, m); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

// The steps are added beside common ones that they find by name.
func TestStepOrder(t *testing.T) {
	for _, c := range []struct {
		spread                 bool
		stage, operation, want string
	}{
		{false, "", run.FirstOperation, "check, announce move, create database, create tables, start"},
		{true, "", run.FirstOperation, "check, announce move, create tables, start"},
		{false, movement.Running, movement.Switch, "verify, hold DDL, stop writes, switch writes, fence gateways"},
		{true, movement.Switched, movement.Reverse, "hold DDL, stop writes, fence gateways"},
		{false, movement.Switched, movement.Complete, "check old copy, stop streams, drop tables, end move"},
		{true, movement.Running, run.CancelOperation, "stop streams, drop tables, remove movement, end move"},
	} {
		spec, err := anypb.New(&reshardv1.MoveDatabaseSpec{
			Spread: &c.spread, SourceShard: new("-80"), TargetShard: new("80-"),
		})
		if err != nil {
			t.Fatal(err)
		}
		op, err := kind{}.Operation(&workflowv1.Workflow{Spec: spec, Stage: &c.stage}, c.operation, nil)
		want := strings.Split(c.want, ", ")
		var got []string
		for _, step := range op.Steps {
			if slices.Contains(want, step.Name) {
				got = append(got, step.Name)
			}
		}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %q, %v; want %q", c.operation, got, err, want)
		}
	}
}

func TestFirstUse(t *testing.T) {
	for definition, want := range map[string]string{
		"select `app`.`item`.`id` AS `id` from `app`.`item`": "item",
		"BEGIN DELETE FROM app . item; END":                  "item",
		"SELECT app FROM item":                               "",
		"SELECT app.id FROM item AS app":                     "",
		"SELECT 'app.item' FROM app2.item":                   "",
	} {
		if got := firstUse(definition, "app", map[string]bool{"item": true}); got != want {
			t.Errorf("%s: %q, want %q", definition, got, want)
		}
	}
}
