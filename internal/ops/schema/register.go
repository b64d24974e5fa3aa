package schema

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/move/stored"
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

// register records the view or stored code that the running statement defines.
func (s *script) register(ctx context.Context) error {
	// An earlier attempt may have made the statement inert.
	original, _ := ddl.WithOriginalEvent([]byte(s.batch.statements[s.next]), s.mode)
	sql, tree := s.parse(string(original))
	x := ddl.Of(tree)
	databaseOf := func(qualifier string) string {
		if qualifier == "" || qualifier == s.db.DBName {
			return s.db.Name
		}
		return qualifier
	}
	if renames := coderegistry.RenamesOf(x, databaseOf); len(renames) > 0 {
		records, err := coderegistry.Read(ctx, s.c.Topo, s.db.Name)
		if err != nil {
			return err
		}
		return records.RegisterRenames(ctx, s.c.Topo, renames)
	}
	if !coderegistry.Concerns(x) {
		return nil
	}
	author, err := s.batch.authorOf(ctx, s.batch.authors, s.next)
	if author == nil || err != nil {
		return err
	}
	// The record must have the body that the servers get.
	if substitution, _ := ddl.WithInnoDB(sql, x, s.mode); substitution != nil && s.usesJournal {
		sql, tree = s.parse(string(substitution.SQL))
		x = ddl.Of(tree)
	}
	st := coderegistry.Statement{
		Database: databaseOf(x.Name.Schema.Name), DBName: s.db.DBName, DefaultDBName: s.db.DBName,
		SQL: sql, Tree: x, Mode: s.mode,
		Definer: privilege.AccountName(grant.Name{User: author.GetName(), Host: author.GetHost()}, s.db.Keyspace),
	}
	if to := x.Stored.RenameTo; to.Name.Name != "" {
		st.RenameTo = databaseOf(to.Schema.Name)
	}
	st.ReadEvent = func(ctx context.Context) (*stored.Object, error) {
		objects, err := s.c.objectsAtHome(ctx, st.Database)
		return stored.Index(objects)[stored.ID{Kind: stored.Event, Name: strings.ToLower(x.Name.Name.Name)}], err
	}
	if st.Settings, err = s.defaultSettings(ctx); err != nil {
		return err
	}
	return coderegistry.Register(ctx, s.c.Topo, st)
}

// defaultSettings returns the settings of the sessions that run the script. The home is asked last,
// so that it cannot choose what its own record says.
func (s *script) defaultSettings(ctx context.Context) (coderegistry.Settings, error) {
	if s.settings != nil {
		return *s.settings, nil
	}
	// The first database is on all shards. If one has no primary, those of the script remain.
	witnesses, _ := shards.Primaries(ctx, s.c.Topo, s.db.Keyspace, nil)
	witnesses = slices.DeleteFunc(witnesses, func(p shards.Primary) bool { return s.db.IsHome(p.Shard) })
	var err error
	for _, p := range slices.Concat(witnesses[:min(len(witnesses), 1)], s.batch.primaries) {
		var settings coderegistry.Settings
		err = s.c.QueryPages(ctx, p, coderegistry.SettingsSQL, func(row []string) {
			settings = coderegistry.SettingsOf(row)
		})
		if err == nil {
			s.settings = &settings
			return settings, nil
		}
	}
	return coderegistry.Settings{}, fmt.Errorf("read the default sql_mode of keyspace %s: %w", s.db.Keyspace, err)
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

// registerReassigned lets the records of dropped users pass to the owner of a database, as their
// objects have. It returns a warning for the code that is still without a record.
func (c Client) registerReassigned(ctx context.Context, database string) (warnings []string, _ error) {
	d, err := c.Topo.Database(ctx, database)
	if err != nil {
		return nil, err
	}
	accounts, usersErr := users.All(ctx, c.Topo)
	records, recordsErr := coderegistry.Read(ctx, c.Topo, d.Name)
	if err := cmp.Or(usersErr, recordsErr); err != nil {
		return nil, err
	}
	exists := map[string]bool{}
	for _, user := range accounts {
		exists[privilege.AccountName(user.Name, d.Keyspace)] = true
	}
	if err := records.Carry(ctx, c.Topo, d.Name, d.Name, func(account string) string {
		if exists[account] {
			return ""
		}
		return users.OwnerDefiner(d.Keyspace, d.Name)
	}); err != nil {
		return nil, err
	}
	objects, err := c.objectsAtHome(ctx, d.Name)
	if err == nil {
		err = coderegistry.Vouch(ctx, c.Topo, coderegistry.DatabaseOf(d), objects, nil)
	}
	if err != nil {
		warnings = append(warnings, err.Error())
	}
	return warnings, nil
}

// AcceptCode registers the code that an operation has refused. The response has its definitions.
func (c Client) AcceptCode(
	ctx context.Context, m *controlv1.ApplySchemaRequest,
) (*controlv1.ApplySchemaResponse, error) {
	objects, err := coderegistry.Accept(ctx, c.Topo, m.GetDatabase(), m.GetAcceptCode(), m.GetDryRun())
	if err != nil {
		return nil, err
	}
	// An escape sequence could hide a part of the code on the operator's terminal.
	visible := func(r rune) rune {
		if unicode.IsGraphic(r) || r == '\n' || r == '\t' {
			return r
		}
		return unicode.ReplacementChar
	}
	resp := &controlv1.ApplySchemaResponse{Complete: new(!m.GetDryRun())}
	for _, o := range objects {
		text := fmt.Sprintf("-- %q, with sql_mode %q, in character set %q\n%s", stored.Describe(o), o.GetSqlMode(),
			o.GetCharacterSetClient(), bytes.ReplaceAll(o.GetSql(), []byte("\r\n"), []byte("\n")))
		resp.Statements = append(resp.Statements, strings.Map(visible, text))
	}
	return resp, nil
}

// checkEventsRegistered refuses to hand over an event that gateways would then not run.
func (c Client) checkEventsRegistered(
	ctx context.Context, home *topov1.Tablet, d *topo.Database, names []string,
) error {
	objects, err := c.readObjects(ctx, home, d)
	if err != nil {
		return err
	}
	events := slices.DeleteFunc(objects, func(o *tabletv1.StoredObject) bool {
		isNamed := slices.ContainsFunc(names, func(name string) bool { return strings.EqualFold(name, o.GetName()) })
		// The agent refuses any other definer, and names the command that replaces it.
		isUsers := strings.HasPrefix(o.GetDefiner(), flavor.UserAccountPrefix)
		return o.GetKind() != catalog.Event || !isNamed || !isUsers
	})
	return coderegistry.Vouch(ctx, c.Topo, coderegistry.DatabaseOf(d), events, nil)
}

// PruneCode deletes the records of dropped views and stored code until ctx is done. It works only
// while isResponsible returns true.
func (c Client) PruneCode(ctx context.Context, isResponsible func() bool) {
	const interval = 3 * time.Hour
	pruner := coderegistry.Pruner{Topo: c.Topo, Objects: c.objectsToKeep}
	for retry.Sleep(ctx, interval) == nil {
		if !isResponsible() {
			continue
		}
		passCtx, cancel := context.WithTimeout(ctx, interval)
		var err error
		if pruner.Trash, err = c.longestTrashPeriod(passCtx); err == nil {
			err = pruner.Prune(passCtx, time.Now())
		}
		cancel()
		if err != nil && ctx.Err() == nil {
			c.Log.Info("cannot prune the records of stored code; trying again later", "error", err)
		}
	}
}

func (c Client) longestTrashPeriod(ctx context.Context) (longest time.Duration, _ error) {
	names, err := c.Topo.Keyspaces(ctx)
	for _, name := range names {
		keyspace, _, err := c.Topo.Keyspace(ctx, name)
		if err != nil {
			return 0, err
		}
		longest = max(longest, trash.Period(keyspace))
	}
	return longest, err
}

// objectsToKeep implements coderegistry.Pruner.Objects.
func (c Client) objectsToKeep(ctx context.Context, database string) ([]*tabletv1.StoredObject, error) {
	imports, err := c.Topo.Imports(ctx)
	if err != nil {
		return nil, err
	}
	for _, rec := range imports {
		// The shards get its triggers only at the switch.
		if slices.Contains(rec.GetDatabases().GetList(), database) {
			return nil, fmt.Errorf("workflow %s imports database %s", rec.GetWorkflow(), database)
		}
	}
	return c.objectsAtHome(ctx, database)
}

// objectsAtHome returns no objects if the database does not exist.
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
