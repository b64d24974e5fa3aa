package imports

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/move/objectdef"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/ops/movement/imports/sourcecheck"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// registerCode records the views and stored code that a source has now. It must precede the
// preflight, which gives an agent the source's password. From then on, a stolen host can change
// that code. See docs/design/tablet-hosts.md.
func (r Requests) registerCode(
	ctx context.Context, workflow string, server *topov1.ExternalServer, databases []string, checked sourcecheck.Result,
) (err error) {
	// A repeated request must not accept what has changed since the first one.
	if hasBegun, err := r.hasBegun(ctx, workflow, databases); hasBegun || err != nil {
		return err
	}
	if server.GetWorkerUser() != "" {
		// The import may still be refused. Otherwise its first step creates the account again.
		defer func() { err = errors.Join(err, r.dropAccounts(ctx, workflow, server)) }()
	}
	if err := createWorkerAccount(ctx, server, r.Stream, databases, checked); err != nil {
		return err
	}
	conn, err := external.Dial(ctx, server, r.Stream, client.Config{InitSQL: move.SessionSQL()})
	if err != nil {
		return fmt.Errorf("connect to the source %s: %w", external.Addr(server), err)
	}
	defer conn.Close()
	for _, name := range databases {
		objects, err := objectdef.Read(ctx, conn, name)
		if err != nil {
			return fmt.Errorf("read the views and stored code of database %s on the source: %w", name, err)
		}
		// An earlier import can have left these definers. Their objects are checked under one name.
		for i, o := range objects {
			if external.IsSubstitute(o.GetDefiner()) {
				objects[i] = stored.Destination{}.Translate(o, external.SubstitutePrefix+"@%")
			}
		}
		database := coderegistry.Database{Name: name, DBName: name, OnSource: true}
		if err := coderegistry.RegisterObjects(ctx, r.Topo, database, objects); err != nil {
			return err
		}
	}
	return nil
}

// hasBegun reports whether a workflow exists, or another one imports any of its databases.
func (r Requests) hasBegun(ctx context.Context, workflow string, databases []string) (bool, error) {
	if _, _, err := r.Topo.Workflow(ctx, workflow); !errors.Is(err, topo.ErrNotFound) {
		return err == nil, err
	}
	name, _, _ := strings.Cut(workflow, ".")
	keyspace, _, err := r.Topo.Keyspace(ctx, name)
	return slices.ContainsFunc(databases, func(d string) bool { return topo.ImportOf(keyspace, d) != nil }), err
}

func (r Requests) dropAccounts(ctx context.Context, workflow string, server *topov1.ExternalServer) error {
	conn, err := external.DialImporter(ctx, server, r.Stream, client.Config{InitSQL: move.SessionSQL()})
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = external.DropAccounts(ctx, conn, workflow) // the workflow reports those that stay
	return err
}
