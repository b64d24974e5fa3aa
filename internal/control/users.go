package control

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/busv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/control/doctor"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/replicaread"
	"github.com/pelorusdb/pelorus/internal/schema/definers"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/topo/users"
)

// userService implements UserService.
type userService struct{ *Server }

func accountName(user string, host *string) grant.Name {
	return grant.Name{User: user, Host: strings.ToLower(*cmp.Or(host, new(grant.AnyHost)))}
}

// update changes users, waits until the gateways enforce the change, and returns warnings. It also
// warns of those of the databases that do not exist.
func (s userService) update(
	ctx context.Context, names, databases []string, change func(*users.Edit) error,
) (*users.Edit, []string, error) {
	edit, err := users.Update(ctx, s.Topo, names, change)
	if err != nil || s.topologyPhase() != lineage.Active {
		return edit, nil, err
	}
	warnings := messages(bus.Notify(ctx, s.Topo, &busv1.ReloadUsers{Names: names}))
	for _, name := range databases {
		if _, err := s.Topo.Database(ctx, name); errors.Is(err, topo.ErrNotFound) {
			warnings = append(warnings, "database "+name+" does not exist; the privileges apply once it is created")
		}
	}
	return edit, warnings, nil
}

func messages(errs []error) (list []string) {
	for _, err := range errs {
		list = append(list, err.Error())
	}
	return list
}

// SetUser implements the API.
func (s userService) SetUser(
	ctx context.Context, req *connect.Request[controlv1.SetUserRequest],
) (*connect.Response[controlv1.SetUserResponse], error) {
	m := req.Msg
	created := false
	st, err := setUserStatement(m)
	if err != nil {
		return nil, errcode.Wrap(errcode.BadAccountValue, err)
	}
	name := st.Targets[0].Name
	edit, warnings, err := s.update(ctx, st.Users(), m.GetKeyspaces().GetNames(), func(e *users.Edit) error {
		if st.Verb, created = grant.VerbAlter, e.Find(name) == nil; created {
			st.Verb = grant.VerbCreate
		}
		if created && m.Password == nil {
			return errcode.New(errcode.BadAccountValue,
				name.String()+" does not exist; to create it, pass --password-file or --no-password")
		}
		if created && m.GetRetainCurrentPassword() {
			return errcode.New(errcode.BadAccountValue,
				name.String()+" does not exist; to create it, omit --retain-current-password")
		}
		if m.GetRetainCurrentPassword() {
			st.Targets[0].Credential.Retain = !isRotatedTo(e.Find(name), m)
		}
		if err := e.Apply(st); err != nil {
			return err
		}
		if created {
			e.Find(name).Grants = users.BasicGrants(name.User, nil, false)
		}
		a := e.Find(name)
		a.ReadAtomicity = cmp.Or(m.ReadAtomicity, a.ReadAtomicity)
		a.ReadSplitting = cmp.Or(m.ReadSplitting, a.ReadSplitting)
		a.MaxReplicaLagSeconds = cmp.Or(m.MaxReplicaLagSeconds, a.MaxReplicaLagSeconds)
		return setGrants(a, m)
	})
	if err != nil {
		return nil, err
	}
	if n := len(edit.Accounts[name.User]); n > 1 {
		warnings = append(warnings, fmt.Sprintf("user %s has %d accounts; this command applied only to %s",
			name.User, n, name))
	}
	if m.Password != nil && edit.Find(name).Password.GetOld() != nil {
		warnings = append(warnings, fmt.Sprintf("%s also accepts its old password until you run this command "+
			"with --discard-old-password", name))
	}
	return connect.NewResponse(&controlv1.SetUserResponse{
		User: userInfo(edit.Find(name)), Created: &created, Warnings: warnings,
	}), nil
}

// isRotatedTo reports whether a, which may be nil, already has the requested password beside an old
// one. A repeated request must not replace that old password, which clients still use.
func isRotatedTo(a *users.Account, m *controlv1.SetUserRequest) bool {
	if a == nil || a.Password.GetOld() == nil {
		return false
	}
	current := a.Verifier()
	samePlugin := m.GetAuthPlugin() == "" || m.GetAuthPlugin() == a.Plugin()
	return samePlugin && current.Matches([]byte(m.GetPassword()))
}

// setUserStatement validates a request and converts everything but its grants.
func setUserStatement(m *controlv1.SetUserRequest) (*grant.Statement, error) {
	st := &grant.Statement{
		Targets: []grant.Target{{Name: accountName(m.GetName(), m.Host), DiscardOld: m.GetDiscardOldPassword()}},
		Options: grant.Options{Locked: m.Locked, MaxConnections: m.MaxConnections},
	}
	if m.Password != nil {
		st.Targets[0].Credential = &grant.Credential{Plugin: m.GetAuthPlugin(), Secret: m.GetPassword()}
	}
	allOrNothing := m.GetAdmin() || m.GetNoGrants()
	restricted := m.Keyspaces != nil || m.ReadOnly != nil
	switch require := strings.ToUpper(m.GetRequire()); {
	case m.AuthPlugin != nil && m.GetPassword() == "":
		return nil, errors.New("an authentication plugin can be set only together with a password")
	case m.GetRetainCurrentPassword() && (m.Password == nil || m.GetDiscardOldPassword()):
		return nil, errors.New("--retain-current-password needs --password-file, and excludes --discard-old-password")
	case m.GetAdmin() && m.GetNoGrants(), allOrNothing && restricted:
		return nil, errors.New("--admin and --no-grants exclude each other, --keyspaces and --read-only")
	case m.GetMaxConnections() > math.MaxInt32:
		return nil, errors.New("the connection limit is too large")
	case slices.Contains([]string{"NONE", "SSL", "X509"}, require):
		st.Options.Require = new(strings.TrimPrefix(require, "NONE"))
	case m.Require != nil:
		return nil, fmt.Errorf("require is %q, want none, ssl or x509", m.GetRequire())
	}
	for _, name := range m.GetKeyspaces().GetNames() {
		if err := topo.ValidateKeyspaceName(name); err != nil {
			return nil, err
		}
	}
	return st, checkSplitting(m)
}

func checkSplitting(m *controlv1.SetUserRequest) error {
	if _, err := replicaread.ParseMode(m.GetReadSplitting()); m.ReadSplitting != nil && err != nil {
		return err
	}
	if err := vschema.ReadAtomicity(m.GetReadAtomicity()).Check(); err != nil {
		return err
	}
	if m.MaxReplicaLagSeconds == nil {
		return nil
	}
	return replicaread.CheckMaxLag(time.Duration(m.GetMaxReplicaLagSeconds()) * time.Second)
}

// setGrants applies the shorthands of SetUser. They never widen grants that were made one by one.
func setGrants(a *users.Account, m *controlv1.SetUserRequest) error {
	keyspaces, _ := a.Grants.Databases()
	readOnly := len(a.Grants) > 0 && a.Grants.ReadOnly()
	basic := maps.Equal(a.Grants, users.BasicGrants(a.Name.User, keyspaces, readOnly))
	if m.Keyspaces != nil {
		keyspaces = m.GetKeyspaces().GetNames()
		basic = basic || len(a.Grants) == 0
	}
	switch wanted := users.BasicGrants(a.Name.User, keyspaces, *cmp.Or(m.ReadOnly, &readOnly)); {
	case m.GetAdmin():
		a.Grants = grant.Administrator()
	case m.GetNoGrants():
		a.Grants = nil
		a.Roles = nil
	case m.Keyspaces == nil && m.ReadOnly == nil:
	case len(a.Roles) > 0:
		return errcode.New(errcode.AccountOperation, "user set", a.Name,
			"--keyspaces and --read-only would not restrict its roles; revoke those first")
	case basic || a.Grants.Covers(wanted):
		a.Grants = wanted
	case m.Keyspaces == nil && m.GetReadOnly():
		for o := range a.Grants {
			a.Grants = a.Grants.Without(o, ^grant.Reading)
		}
	default:
		return errcode.New(errcode.AccountOperation, "user set", a.Name,
			"--keyspaces or --read-only would widen its individual grants; use pelorus user grant or revoke")
	}
	return nil
}

func userInfo(stored *users.Account) *controlv1.UserInfo {
	a := stored.Activated()
	keyspaces, all := a.Grants.Databases()
	if !all && len(keyspaces) == 0 {
		keyspaces = []string{"-"}
	}
	return &controlv1.UserInfo{
		Name: &a.Name.User, Host: &a.Name.Host, HasPassword: new(a.Password != nil), AuthPlugin: new(a.Plugin()),
		HasOldPassword: new(a.Password.GetOld() != nil),
		Keyspaces:      keyspaces, ReadOnly: new(a.Grants.ReadOnly()), Grants: a.GrantStatements(nil, false),
		Require: new(cmp.Or(a.Require, "NONE")), Locked: &a.Locked, MaxConnections: &a.MaxConnections,
		ReadSplitting: a.ReadSplitting, MaxReplicaLagSeconds: a.MaxReplicaLagSeconds,
		ReadAtomicity: a.ReadAtomicity,
	}
}

// ListUsers implements the API.
func (s userService) ListUsers(
	ctx context.Context, _ *connect.Request[controlv1.ListUsersRequest],
) (*connect.Response[controlv1.ListUsersResponse], error) {
	records, err := s.Topo.Users(ctx)
	if err != nil {
		return nil, err
	}
	resp := &controlv1.ListUsersResponse{}
	for _, rec := range records {
		for _, a := range users.Accounts(rec) {
			resp.Users = append(resp.Users, userInfo(&a))
		}
	}
	return connect.NewResponse(resp), nil
}

// DeleteUser implements the API.
func (s userService) DeleteUser(
	ctx context.Context, req *connect.Request[controlv1.DeleteUserRequest],
) (*connect.Response[controlv1.DeleteUserResponse], error) {
	name := accountName(req.Msg.GetName(), req.Msg.Host)
	gone := []grant.Name{name}
	_, warnings, err := s.update(ctx, []string{name.User}, nil, func(e *users.Edit) error {
		if len(e.Accounts[name.User]) == 0 && !isRetry(ctx) {
			return errcode.New(errcode.RecordMissing, "user", name.User)
		}
		if req.Msg.Host != nil {
			return e.Apply(&grant.Statement{
				Verb: grant.VerbDrop, Targets: []grant.Target{{Name: name}}, Lenient: isRetry(ctx),
			})
		}
		gone = nil
		for _, a := range e.Accounts[name.User] {
			gone = append(gone, a.Name)
		}
		e.Accounts[name.User] = nil
		return nil
	})
	if err != nil {
		return nil, err
	}
	warnings = append(warnings, s.lostDefiners(ctx, gone...)...)
	return connect.NewResponse(&controlv1.DeleteUserResponse{Warnings: warnings}), nil
}

// RenameUser implements the API.
func (s userService) RenameUser(
	ctx context.Context, req *connect.Request[controlv1.RenameUserRequest],
) (*connect.Response[controlv1.RenameUserResponse], error) {
	m := req.Msg
	st := &grant.Statement{Verb: grant.VerbRename, Targets: []grant.Target{{
		Name: accountName(m.GetName(), m.Host), NewName: accountName(m.GetNewName(), cmp.Or(m.NewHost, m.Host)),
	}}}
	_, warnings, err := s.update(ctx, st.Users(), nil, func(e *users.Edit) error {
		isRenamed := e.Find(st.Targets[0].Name) == nil && e.Find(st.Targets[0].NewName) != nil
		if isRenamed && isRetry(ctx) {
			return nil
		}
		return e.Apply(st)
	})
	if err != nil {
		return nil, err
	}
	warnings = append(warnings, s.lostDefiners(ctx, st.Targets[0].Name)...)
	return connect.NewResponse(&controlv1.RenameUserResponse{Warnings: warnings}), nil
}

// lostDefiners returns a warning for each of the former users that has views or stored code.
func (s userService) lostDefiners(ctx context.Context, gone ...grant.Name) []string {
	var primaries []definers.Primary
	for keyspace, view := range s.Fleet.Keyspaces() {
		for _, shard := range view.Shards {
			if tablet := view.Tablets[shard.GetPrimary()]; tablet != nil && shard.GetServing() {
				primaries = append(primaries, definers.Primary{Keyspace: keyspace, Query: s.columnReader(tablet)})
			}
		}
	}
	return messages(definers.Warnings(ctx, gone, primaries))
}

// columnReader returns a function that runs a query on a tablet, and returns its first column.
func (s *Server) columnReader(tablet *topov1.Tablet) func(context.Context, string) ([]string, error) {
	return func(ctx context.Context, sql string) (values []string, _ error) {
		res, err := s.Agents.Agent(tablet).ExecuteSql(ctx, connect.NewRequest(&tabletv1.ExecuteSqlRequest{Sql: &sql}))
		if err != nil {
			return nil, err
		}
		for _, row := range res.Msg.GetRows() {
			values = append(values, string(row.GetValues()[0].GetText()))
		}
		return values, nil
	}
}

// ChangeGrants implements the API.
func (s userService) ChangeGrants(
	ctx context.Context, req *connect.Request[controlv1.ChangeGrantsRequest],
) (*connect.Response[controlv1.ChangeGrantsResponse], error) {
	m := req.Msg
	name := accountName(req.Msg.GetName(), req.Msg.Host)
	st := &grant.Statement{Verb: grant.VerbGrant, Targets: []grant.Target{{Name: name}}}
	var granted []string
	kind, object := "", m.GetObject()
	if first, rest, _ := strings.Cut(object, " "); strings.EqualFold(first, grant.Procedure) ||
		strings.EqualFold(first, grant.Function) {
		kind, object = strings.ToUpper(first), rest
	}
	switch database, table, _ := strings.Cut(object, "."); {
	case m.GetObject() == "*.*":
	case database == "" || table == "", kind != "" && table == "*":
		return nil, errcode.New(errcode.BadAccountValue,
			"the object must be *.*, DATABASE.*, DATABASE.TABLE, or procedure or function and DATABASE.NAME")
	case kind != "":
		st.Object = grant.OnRoutine(kind, database, table)
	case table == "*":
		st.Object = grant.OnDatabase(database)
	default:
		st.Object = grant.Object{Database: database, Table: table}
	}
	if st.Object.Database != "" && !st.Object.Pattern {
		granted = []string{st.Object.Database}
	}
	if m.GetRevoke() {
		st.Verb = grant.VerbRevoke
		st.Lenient = isRetry(ctx) // an earlier attempt may have removed the grant
		granted = nil
	}
	if err := st.SetPrivileges(strings.Join(m.GetPrivileges(), ",")); err != nil {
		return nil, err
	}
	edit, warnings, err := s.update(ctx, st.Users(), granted, func(e *users.Edit) error { return e.Apply(st) })
	if err != nil {
		return nil, err
	}
	for _, database := range granted {
		if d, err := s.Topo.Database(ctx, database); err == nil { // update has warned of a missing one
			warnings = append(warnings, messages(users.KeyspaceWarnings(st.Privileges, database, d.Keyspace))...)
		}
	}
	return connect.NewResponse(&controlv1.ChangeGrantsResponse{User: userInfo(edit.Find(name)), Warnings: warnings}),
		nil
}

// ListConnections implements the API.
func (s userService) ListConnections(
	ctx context.Context, req *connect.Request[controlv1.ListConnectionsRequest],
) (*connect.Response[controlv1.ListConnectionsResponse], error) {
	res, err := bus.AskConnections(ctx, s.Topo,
		&busv1.ListConnections{Filter: &busv1.ConnectionFilter{User: req.Msg.User}})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.ListConnectionsResponse{
		Connections: res.List, Warnings: messages(res.Warnings),
	}), nil
}

// KillConnections implements the API.
func (s userService) KillConnections(
	ctx context.Context, req *connect.Request[controlv1.KillConnectionsRequest],
) (*connect.Response[controlv1.KillConnectionsResponse], error) {
	m := req.Msg
	filter := &busv1.ConnectionFilter{Id: m.Id, User: m.User, Gateway: m.Gateway}
	if m.Id != nil {
		c, err := bus.FindConnection(ctx, s.Topo, m.GetId(), m.GetGateway())
		if err != nil {
			return nil, err
		}
		filter.Gateway = c.Gateway
	} else if m.GetUser() == "" {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("a connection ID or a user is required"))
	}
	res, err := bus.AskConnections(ctx, s.Topo, &busv1.KillConnections{Filter: filter, QueryOnly: m.QueryOnly})
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&controlv1.KillConnectionsResponse{
		Connections: res.List, Warnings: messages(res.Warnings),
	}), nil
}

// checkUsers reports weak passwords. It gives counts, because a viewer must not learn which names
// need no password.
func (s *Server) checkUsers(ctx context.Context, f *doctor.Findings, status *controlv1.GetStatusResponse) {
	records, _ := s.Topo.Users(ctx) // another check reports an unreachable topology
	var open, unsalted int
	for _, rec := range records {
		for _, a := range users.Accounts(rec) {
			switch {
			case a.Unsalted():
				unsalted++
			case a.Password != nil, a.Locked, a.Require == "X509":
			case a.Name.User != "root" || !onLoopback(status): // a local cluster's root has no password
				open++
			}
		}
	}
	if open > 0 {
		f.Add(doctor.Warning, "user_without_password", "cluster",
			fmt.Sprint("accounts that log in without a password: ", open),
			"find them with pelorus user list, then run pelorus user set NAME --password-file FILE")
	}
	if unsalted > 0 {
		f.Add(doctor.Info, "user_password_unsalted", "cluster",
			fmt.Sprint("accounts with unsalted password hashes: ", unsalted),
			"if their clients support it, set their passwords with --auth-plugin caching_sha2_password")
	}
}

// onLoopback reports whether all tablets have loopback addresses.
func onLoopback(status *controlv1.GetStatusResponse) bool {
	for _, k := range status.GetKeyspaces() {
		for _, shard := range k.GetShards() {
			for _, t := range shard.GetTablets() {
				if host := t.GetTablet().GetHost(); host != "localhost" && !net.ParseIP(host).IsLoopback() {
					return false
				}
			}
		}
	}
	return true
}
