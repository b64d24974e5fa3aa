package imports

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/sourcecheck"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// This file creates the worker account on a source, and drops all temporary accounts there.

// createWorkerAccount creates or completes the worker account of a server, if it has one.
// checked is the result of that server's check. The error can be a preflight.Obstacle.
func createWorkerAccount(
	ctx context.Context, server *topov1.ExternalServer, holder credentials.Login, databases []string,
	checked sourcecheck.Result,
) error {
	if server.GetWorkerUser() == "" {
		return nil
	}
	// A replica must not be written to, but it has the account if its primary was the source.
	if !checked.IsReplica {
		login, err := external.Config(server, holder)
		if err != nil {
			return err
		}
		login.InitSQL = move.SessionSQL()
		if err := external.WorkerAccount(server, databases).Create(ctx, login); err != nil {
			return fmt.Errorf("create the worker account on %s: %w", external.Addr(server), err)
		}
	}
	const risk = "so MariaDB could run a user's function with its privileges to describe a view"
	conn, err := external.Dial(ctx, server, holder, client.Config{InitSQL: move.SessionSQL()})
	if checked.IsReplica && external.LacksAccount(err) {
		return preflight.Obstacle("the account "+server.GetUser(),
			"it has EXECUTE, "+risk+", and no other account can be created on a replica",
			"name the primary, or use an account without EXECUTE until `pelorus import set-source` names the primary")
	}
	if err != nil {
		return fmt.Errorf("log in to the worker account on %s: %w", external.Addr(server), err)
	}
	defer conn.Close()
	mayExecute, err := sourcecheck.MayExecute(ctx, conn)
	if mayExecute {
		return preflight.Obstacle("the account "+server.GetWorkerUser(),
			"it has received EXECUTE, "+risk, "revoke EXECUTE from PUBLIC and from that account")
	}
	return err
}

// currentSource returns the server in the import's record, or the first one if there is no record.
func (j *job) currentSource(ctx context.Context) (*topov1.ExternalServer, error) {
	rec, err := j.Topo.Import(ctx, j.ID)
	if errors.Is(err, topo.ErrNotFound) {
		return j.spec.GetFirstSource(), nil
	}
	return rec.GetSource(), err
}

// dropAccounts drops the temporary accounts. Only --force-unreachable lets it skip the source.
func (j *job) dropAccounts(ctx context.Context, w *run.Work) error {
	force, err := j.Force(w)
	if err != nil {
		return err
	}
	source, err := j.currentSource(ctx)
	if err != nil {
		return err
	}
	return w.Act(ctx, external.Addr(source), "drop the temporary accounts", func(ctx context.Context) error {
		if force {
			return j.tryToDropAccounts(ctx, w, source)
		}
		if err := j.dropAccountsOn(ctx, w, source); err != nil {
			return fmt.Errorf("drop the accounts on %s: %w; the step will be retried, or repeat the command with "+
				"--force-unreachable to leave the source as it is", external.Addr(source), err)
		}
		return nil
	})
}

func (j *job) dropAccountsOn(ctx context.Context, w *run.Work, source *topov1.ExternalServer) error {
	conn, err := external.DialImporter(ctx, source, j.Login, client.Config{})
	if err != nil {
		return err
	}
	defer conn.Close()
	kept, err := external.DropAccounts(ctx, conn, j.ID)
	if err != nil || len(kept) == 0 {
		return err
	}
	return noteLeftAccounts(w, source, "run DROP USER on the source's primary for "+prose.List(kept, maxListedUsers))
}

// dropAttemptTimeout limits tryToDropAccounts.
const dropAttemptTimeout = 10 * time.Second

// tryToDropAccounts makes one attempt, and leaves the accounts to `workflow doctor` if that fails.
func (j *job) tryToDropAccounts(ctx context.Context, w *run.Work, source *topov1.ExternalServer) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dropAttemptTimeout)
	defer cancel()
	if err := j.dropAccountsOn(ctx, w, source); err != nil {
		return noteLeftAccounts(w, source, fmt.Sprintf("drop any account on the source whose name starts with %s: %v",
			external.AccountPrefix(j.ID), err))
	}
	return nil
}

func noteLeftAccounts(w *run.Work, source *topov1.ExternalServer, warning string) error {
	w.Warn(warning)
	return w.Set(movement.FactLeftAccounts, workflow.Text(external.Addr(source)))
}
