package moves

import (
	"context"
	"fmt"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// EarlyIndexes is that of a Job for a spec. Statements that are to be applied to the copies must find the indexes there that the sources have.
func EarlyIndexes(spec interface {
	GetEarlyIndexes() bool
	GetOnDdl() reshardv1.OnDdl
}) bool {
	return spec.GetEarlyIndexes() || spec.GetOnDdl() == reshardv1.OnDdl_ON_DDL_APPLY
}

// allows refuses a policy that a movement's streams can't keep to.
func (j *Job) allows(ctx context.Context, m *reshardv1.Movement, policy reshardv1.OnDdl) error {
	if policy != reshardv1.OnDdl_ON_DDL_APPLY && policy != reshardv1.OnDdl_ON_DDL_IGNORE {
		return nil
	}
	refuse := func(why string) error {
		return run.NeverHeals(errcode.New(errcode.RefusedByState, why+": --on-ddl can only be stop"))
	}
	for _, t := range m.GetTables() {
		if t.GetInto() != "" {
			return refuse("a query's result is made of the table as it was")
		}
	}
	families := map[bool]bool{}
	for _, e := range []*reshardv1.MovementEnd{m.GetSources()[0], m.GetTargets()[0]} {
		if err := j.on(ctx, e, func(_ *servers.Primary, conn *client.Conn) error { families[conn.IsMariaDB()] = true; return nil }); err != nil {
			return err
		}
	}
	if len(families) > 1 {
		return refuse("MySQL and MariaDB do not define tables in the same words")
	}
	return nil
}

// resume are the steps that let streams go on. Taken back they stop the streams, which keep the new policy.
func (j *Job) resume(args *reshardv1.ResumeArgs) []run.Step {
	start := run.Step{
		Step: workflow.Step{Name: "start streams", Changes: "rows are copied and followed from where it was", Tries: tries},
		Do:   j.startStreams, Undo: j.stopStreams,
	}
	if args.GetOnDdl() == reshardv1.OnDdl_ON_DDL_UNSPECIFIED {
		return []run.Step{start}
	}
	start.Do = func(ctx context.Context, w *run.Work) error {
		return w.Act(ctx, j.ID, "streams are to be running, with "+args.GetOnDdl().String(), func(ctx context.Context) error {
			return j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (bool, error) {
				m.State, m.OnDdl = reshardv1.MovementState_MOVEMENT_STATE_RUNNING.Enum(), args.OnDdl
				return true, nil
			}, w.Fence()...)
		})
	}
	check := func(ctx context.Context, w *run.Work) error {
		m, err := j.known(ctx, w)
		if err != nil {
			return err
		}
		if args.GetOnDdl() == reshardv1.OnDdl_ON_DDL_APPLY && !j.EarlyIndexes {
			if err := j.copied(ctx, w, m); err != nil {
				return fmt.Errorf("statements can be applied only to copies that have their indexes; `cancel`, and `create --on-ddl=apply`, has them from the beginning: %w", err)
			}
		}
		return j.allows(ctx, m, args.GetOnDdl())
	}
	return []run.Step{{Step: workflow.Step{Name: "check", Changes: "nothing: it refuses what streams can't do", ReadOnly: true, Tries: 2}, Do: check}, start}
}
