package reshard

import (
	"context"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Job implements movement.AdaptingKind.
func (k kind) Job(w *workflowv1.Workflow) (*movement.Job, error) {
	spec := new(reshardv1.ReshardSpec)
	err := w.GetSpec().UnmarshalTo(spec)
	return k.newJob(w, spec).Job, err
}

func (k kind) newJob(w *workflowv1.Workflow, spec *reshardv1.ReshardSpec) *job {
	common := &movement.Job{Deps: k.Deps, ID: w.GetId(), EarlyIndexes: movement.EarlyIndexes(spec), HidesDDL: true}
	j := &job{Job: common, spec: spec}
	j.Switcher, j.Adapter = j, movement.TableAdapter{Job: j.Job, Rules: j}
	return j
}

// Joins implements movement.TableRules. A reshard moves all tables.
func (*job) Joins(_ context.Context, _ *reshardv1.Movement, tables []string) ([]string, error) {
	return tables, nil
}

// Admit implements movement.TableRules.
func (j *job) Admit(
	ctx context.Context, m *reshardv1.Movement, conn *client.Conn, t *reshardv1.MovedTable, _ bool,
) error {
	// One target gets all rows of such a table and of its parents, as in every compact database.
	if move.IsFurtherPart(m) && t.GetOnSources() == nil && len(m.GetTargets()) == 1 {
		return nil
	}
	db, err := j.ResolveForReshard(ctx, move.SourceDatabase(m))
	if err != nil {
		return err
	}
	if err := checkOwnKeys(ctx, conn, db, t.GetName(), m.GetTables(), len(m.GetTargets())); err != nil {
		return err
	}
	return j.checkAutoIncrement(ctx, conn, db.DBName, []*reshardv1.MovedTable{t}, db.Doc)
}

// RouteToSources implements movement.TableRules.
func (j *job) RouteToSources(ctx context.Context, m *reshardv1.Movement, _ []string) (topo.Change, error) {
	return j.RoutingChange(ctx, nil, m,
		[]topov1.TabletType{topov1.TabletType_TABLET_TYPE_REPLICA, topov1.TabletType_TABLET_TYPE_RDONLY}, false)
}

// Protect implements movement.TableRules. Applications cannot log in to the targets' primaries.
func (*job) Protect(context.Context, *reshardv1.Movement, int, string) error { return nil }
