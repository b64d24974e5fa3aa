package movement

import (
	"context"

	reshardv1 "github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// EarlyIndexes returns the Job.EarlyIndexes setting for a spec. DDL that the streams or an operator
// repeat on the targets needs the same indexes there as on the sources.
func EarlyIndexes(spec interface {
	GetEarlyIndexes() bool
	GetOnDdl() reshardv1.OnDdl
}) bool {
	policy := spec.GetOnDdl()
	return spec.GetEarlyIndexes() || policy == reshardv1.OnDdl_ON_DDL_APPLY || policy == reshardv1.OnDdl_ON_DDL_IGNORE
}

// checkDDLPolicy rejects a policy that the movement's streams cannot support.
func (j *Job) checkDDLPolicy(ctx context.Context, m *reshardv1.Movement, policy reshardv1.OnDdl) error {
	if policy != reshardv1.OnDdl_ON_DDL_APPLY && policy != reshardv1.OnDdl_ON_DDL_IGNORE {
		return nil
	}
	refuse := func(reason string) error {
		return run.Permanent(errcode.New(errcode.RefusedByState, reason+": --on-ddl can only be stop"))
	}
	for _, t := range m.GetTables() {
		if t.GetInto() != "" {
			return refuse("a materialized query depends on the original table definition")
		}
	}
	flavors := map[bool]bool{}
	for _, e := range []*reshardv1.MovementEnd{m.GetSources()[0], m.GetTargets()[0]} {
		if err := j.OnPrimary(ctx, e, func(_ *shards.Primary, conn *client.Conn) error {
			flavors[conn.IsMariaDB()] = true
			return nil
		}); err != nil {
			return err
		}
	}
	if len(flavors) > 1 {
		return refuse("DDL is not portable between MySQL and MariaDB")
	}
	return nil
}

// resumeSteps returns the steps that resume the streams. A rollback stops the streams but keeps the
// new policy.
func (j *Job) resumeSteps(args *reshardv1.ResumeArgs) []run.Step {
	start := run.Step{
		Step: workflow.Step{
			Name: "start streams", Changes: "resumes copying and replication from the saved position",
			Tries: maxStepAttempts,
		},
		Undo: j.stopStreams,
	}
	setsPolicy := args.GetOnDdl() != reshardv1.OnDdl_ON_DDL_UNSPECIFIED
	detail := "start the streams"
	if setsPolicy {
		detail += " with " + args.GetOnDdl().String()
	}
	start.Do = func(ctx context.Context, w *run.Work) error {
		if err := j.dropTargetTriggers(ctx, w); err != nil {
			return err
		}
		return w.Act(ctx, j.ID, detail, func(ctx context.Context) error {
			return j.Topo.UpdateMovement(ctx, j.ID, func(m *reshardv1.Movement) (bool, error) {
				// The counter makes the agents retry a failing stream at once, although the state
				// may be unchanged.
				m.State, m.Resumes = reshardv1.MovementState_MOVEMENT_STATE_RUNNING.Enum(), new(m.GetResumes()+1)
				if setsPolicy {
					m.OnDdl = args.OnDdl
				}
				return true, nil
			}, w.Fence()...)
		})
	}
	if !setsPolicy {
		return []run.Step{start}
	}
	check := func(ctx context.Context, w *run.Work) error {
		m, err := j.movementOrPlan(ctx, w)
		if err != nil {
			return err
		}
		return j.checkDDLPolicy(ctx, m, args.GetOnDdl())
	}
	return []run.Step{
		{
			Step: workflow.Step{
				Name: "check", Changes: "checks that the streams support the DDL policy",
				ReadOnly: true, Tries: 2,
			}, Do: check,
		}, start,
	}
}
