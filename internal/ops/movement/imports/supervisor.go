package imports

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/directwrites"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/sourceusers"
)

// superviseInterval must be shorter than a phase of a password rotation.
const superviseInterval = 500 * time.Millisecond

// grantorInterval is the time between two checks of who may grant privileges on a source.
const grantorInterval = time.Minute

// Supervisor does the work of imports that goes on between their operations. It watches each source
// for direct writes, and keeps its password readable through rotations.
type Supervisor struct {
	Requests
	// Owns reports whether this node is responsible for a workflow.
	Owns func(workflow string) bool
	Log  *slog.Logger
}

// Run supervises the imports until ctx is done.
func (s Supervisor) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	stops := map[string]context.CancelFunc{}
	for list := range s.Topo.WatchMovements(ctx) {
		present := map[string]bool{}
		for _, m := range list {
			id := m.GetWorkflow()
			present[id] = move.Imports(m)
			if present[id] && stops[id] == nil {
				ctx, stop := context.WithCancel(ctx)
				stops[id] = stop
				wg.Go(func() { s.supervise(ctx, id) })
			}
		}
		for id, stop := range stops {
			if !present[id] {
				stop()
				delete(stops, id)
			}
		}
	}
}

// supervise works on one import whenever this node owns it.
func (s Supervisor) supervise(ctx context.Context, id string) {
	for ctx.Err() == nil {
		if s.Owns(id) {
			s.whileOwner(ctx, id)
		}
		_ = retry.Sleep(ctx, superviseInterval) // the loop checks ctx
	}
}

func (s Supervisor) whileOwner(ctx context.Context, id string) {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	watcher.Go(func() { directwrites.Watcher{Topo: s.Topo, Login: s.Stream, Log: s.Log}.Run(ctx, id) })
	watcher.Go(func() { s.watchGrantors(ctx, id) })

	lastError := ""
	for retry.Sleep(ctx, superviseInterval) == nil && s.Owns(id) {
		err := s.reseal(ctx, id)
		if err != nil && ctx.Err() == nil && err.Error() != lastError {
			lastError = err.Error()
			s.Log.LogAttrs(ctx, slog.LevelWarn, "import_reseal_failed", slog.String("workflow", id), obs.Err(err))
		}
	}
}

// watchGrantors repeats sourceusers.CheckGrantors until ctx is done. The checks at the start and at
// the switch can be days apart, and the source's administrator may grant privileges in between.
func (s Supervisor) watchGrantors(ctx context.Context, id string) {
	for retry.Sleep(ctx, grantorInterval) == nil {
		rec, err := s.Topo.Import(ctx, id)
		if err != nil || rec.GetSource().GetFlavor() != "mariadb" {
			continue
		}
		if err := s.checkGrantors(ctx, rec); err != nil && ctx.Err() == nil {
			s.Log.LogAttrs(ctx, slog.LevelWarn, "import_grantor_check_failed",
				slog.String("workflow", id), obs.Err(err))
		}
	}
}

func (s Supervisor) checkGrantors(ctx context.Context, rec *topov1.Import) error {
	ctx, cancel := context.WithTimeout(ctx, grantorInterval)
	defer cancel()
	conn, err := external.DialImporter(ctx, rec.GetSource(), s.Stream, client.Config{InitSQL: move.SessionSQL()})
	if err != nil {
		return err
	}
	defer conn.Close()
	return sourceusers.CheckGrantors(ctx, conn, rec.GetDatabases().GetList())
}

// reseal encrypts the source's password under the cluster's current passwords, while the previous
// ones can still open it.
func (s Supervisor) reseal(ctx context.Context, id string) error {
	current := func(rec *topov1.Import) (*topov1.SealedPasswords, error) {
		password, err := external.Password(rec.GetSource(), s.Stream)
		if err != nil {
			return nil, err
		}
		return s.seal(id, password)
	}
	rec, err := s.Topo.Import(ctx, id)
	if err != nil {
		return err
	}
	sealed, err := current(rec)
	if err != nil || proto.Equal(sealed, rec.GetSource().GetSealedPasswords()) {
		return err
	}
	return s.Topo.UpdateImport(ctx, id, func(rec *topov1.Import) (err error) {
		rec.Source.SealedPasswords, err = current(rec)
		return err
	})
}
