package control_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

func TestClusterMap(t *testing.T) {
	a := newAPI(t, "")
	withShard(t, a)
	console := controlv1connect.NewConsoleServiceClient(a.http, a.url)
	await(t, "the replication tree", func() bool {
		var tree []string
		for _, ks := range call(t, console.GetClusterMap, &controlv1.GetClusterMapRequest{}).GetKeyspaces() {
			for _, shard := range ks.GetShards() {
				for _, tablet := range shard.GetTablets() {
					tree = append(tree,
						fmt.Sprint(tablet.GetAlias(), "<", tablet.GetSource(), " ", tablet.GetReplicating()))
				}
			}
		}
		return strings.Join(tree, ", ") == "zone1-101< false, zone1-102<zone1-101 true, zone1-103<zone1-101 true"
	})
	session := call(t, console.GetSession, &controlv1.GetSessionRequest{})
	if session.Role != nil || !slices.Contains(session.GetAllowed(), controlv1connect.UserServiceSetUserProcedure) {
		t.Errorf("without authentication, the session is %v", session)
	}
}

func TestRuleThatMatchesNothing(t *testing.T) {
	a := newAPI(t, "")
	queries := controlv1connect.NewQueryServiceClient(a.http, a.url)
	got := strings.Join(call(t, queries.SetQueryRule, &controlv1.SetQueryRuleRequest{Rule: &topov1.QueryRule{
		Name: new("r"), User: new("ann@%"), Keyspace: new("nope"), Block: new(true),
	}}).GetWarnings(), "\n")
	if !strings.Contains(got, `user "ann@%"`) || !strings.Contains(got, `database "nope"`) {
		t.Errorf("warnings: %s", got)
	}
}

func TestSizeWithoutPrimaryIsUnknown(t *testing.T) {
	a := newAPI(t, "")
	createShop(t, a, "0")
	console := controlv1connect.NewConsoleServiceClient(a.http, a.url)
	await(t, "the shard", func() bool {
		keyspaces := call(t, console.GetClusterMap, &controlv1.GetClusterMapRequest{}).GetKeyspaces()
		return len(keyspaces) == 1 && len(keyspaces[0].GetShards()) == 1
	})
	if sizes := call(t, console.GetSizes, &controlv1.GetSizesRequest{}); len(sizes.GetShards()) > 0 {
		t.Errorf("got %v", sizes)
	}
}

func TestPlanCancel(t *testing.T) {
	a := newAPI(t, "")
	console := controlv1connect.NewConsoleServiceClient(a.http, a.url)
	for id, op := range map[string]string{"shop.w": "", "shop.f": "final"} {
		if _, err := a.runner.Begin(t.Context(), run.Request{ID: id, Kind: "slow", Operation: op}); err != nil {
			t.Fatal(err)
		}
		await(t, "the step", func() bool {
			w := call(t, a.workflows.GetWorkflow, &controlv1.GetWorkflowRequest{Id: &id}).GetWorkflow()
			return w.GetOperation().GetSteps()[0].GetAttempts() > 0
		})
	}
	id := new("shop.w")
	steps := call(t, console.PlanCancel, &controlv1.PlanCancelRequest{Id: id}).GetSteps()
	if len(steps) != 2 || steps[1].GetName() != "roll back wait" {
		t.Errorf("got the steps %v", steps)
	}
	if w := call(t, a.workflows.GetWorkflow, &controlv1.GetWorkflowRequest{Id: id}).GetWorkflow(); w.Cancelling != nil {
		t.Errorf("the dry run canceled the workflow: %v", w)
	}
	wantRPCError(t, connect.CodeFailedPrecondition, console.PlanCancel,
		&controlv1.PlanCancelRequest{Id: new("shop.f")})
}
