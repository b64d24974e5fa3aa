package schema

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// This file keeps the records of package coderegistry for the code that control nodes handle.

// register records the procedure or event that the running statement defines.
func (s *script) register(ctx context.Context) error {
	// An earlier attempt may have made the statement inert.
	original, _ := ddl.WithOriginalEvent([]byte(s.batch.statements[s.next]), s.mode)
	sql, tree := s.parse(string(original))
	x := ddl.Of(tree)
	if !coderegistry.Concerns(x) {
		return nil
	}
	author, err := s.batch.authorOf(ctx, s.batch.authors, s.next)
	if author == nil || err != nil {
		return err
	}
	definer := privilege.AccountName(grant.Name{User: author.GetName(), Host: author.GetHost()}, s.db.Keyspace)
	databaseOf := func(qualifier string) string {
		if qualifier == "" || qualifier == s.db.DBName {
			return s.db.Name
		}
		return qualifier
	}
	st := coderegistry.Statement{
		Database: databaseOf(x.Name.Schema.Name), SQL: sql, Tree: x, Mode: s.mode, Charset: "utf8mb4", Definer: definer,
	}
	if to := x.Stored.RenameTo; to.Name.Name != "" {
		st.RenameTo = databaseOf(to.Schema.Name)
	}
	return coderegistry.Register(ctx, s.c.Topo, st)
}

func (c Client) readObjects(
	ctx context.Context, primary *topov1.Tablet, d *topo.Database,
) ([]*tabletv1.StoredObject, error) {
	request := connect.NewRequest(&tabletv1.ReadObjectsRequest{Database: &d.DBName})
	resp, err := c.Agents.Agent(primary).ReadObjects(ctx, request)
	if err != nil {
		return nil, fmt.Errorf("read the stored code of database %s from %s: %w", d.Name, primary.GetAlias(), err)
	}
	return resp.Msg.GetObjects(), nil
}

// registerOwnersCode records the code that an operator has just given to the owner of a database.
func (c Client) registerOwnersCode(ctx context.Context, primary *topov1.Tablet, database string) error {
	d, err := c.Topo.Database(ctx, database)
	if err != nil {
		return err
	}
	objects, err := c.readObjects(ctx, primary, d)
	if err != nil {
		return err
	}
	owner := users.OwnerDefiner(d.Keyspace, d.Name)
	owned := slices.DeleteFunc(objects, func(o *tabletv1.StoredObject) bool { return o.GetDefiner() != owner })
	return coderegistry.RegisterObjects(ctx, c.Topo, d.Name, owned)
}

// RegisterRestoredCode records the code of a database that an operator has restored. The records of
// a dropped database can expire before the trash, and a new name changes the bodies.
func (c Client) RegisterRestoredCode(ctx context.Context, database string) error {
	objects, err := c.objectsAtHome(ctx, database)
	if err != nil {
		return err
	}
	return coderegistry.RegisterObjects(ctx, c.Topo, database, objects)
}

// checkEventsRegistered refuses to hand over an event that gateways would then not run.
func (c Client) checkEventsRegistered(
	ctx context.Context, home *topov1.Tablet, d *topo.Database, names []string,
) error {
	objects, err := c.readObjects(ctx, home, d)
	if err != nil {
		return err
	}
	for _, o := range objects {
		isNamed := slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, o.GetName()) })
		// The agent refuses any other definer, and names the command that replaces it.
		isUsers := strings.HasPrefix(o.GetDefiner(), flavor.UserAccountPrefix)
		if o.GetKind() != catalog.Event || !isNamed || !isUsers {
			continue
		}
		if err := coderegistry.New(c.Topo).CheckObject(ctx, d.Name, o); err != nil {
			return err
		}
	}
	return nil
}

// PruneCode deletes the records of dropped procedures and events until ctx is done. It works only
// while isResponsible returns true.
func (c Client) PruneCode(ctx context.Context, isResponsible func() bool) {
	const interval = 3 * time.Hour
	pruner := coderegistry.Pruner{Topo: c.Topo, Objects: c.objectsAtHome}
	for retry.Sleep(ctx, interval) == nil {
		if !isResponsible() {
			continue
		}
		passCtx, cancel := context.WithTimeout(ctx, interval)
		err := pruner.Prune(passCtx, time.Now())
		cancel()
		if err != nil && ctx.Err() == nil {
			c.Log.Info("cannot prune the records of stored code; trying again later", "error", err)
		}
	}
}

// objectsAtHome implements coderegistry.Pruner.Objects.
func (c Client) objectsAtHome(ctx context.Context, database string) ([]*tabletv1.StoredObject, error) {
	const timeout = time.Minute
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	d, err := c.Topo.Database(ctx, database)
	if errors.Is(err, topo.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	primaries, err := shards.Primaries(ctx, c.Topo, database, nil)
	if err != nil {
		return nil, err
	}
	home := slices.IndexFunc(primaries, func(p shards.Primary) bool { return d.IsHome(p.Shard) })
	if home < 0 {
		return nil, fmt.Errorf("no serving shard is the home of database %s", database)
	}
	return c.readObjects(ctx, primaries[home].Tablet, d)
}
