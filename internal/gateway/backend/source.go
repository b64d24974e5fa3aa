package backend

import (
	"context"
	"errors"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file has what differs for the source of an import. See docs/design/import.md.

func (p *ShardSession) isSource() bool { return p.shard.Keyspace.IsSource() }

// checkOneSide returns an error unless a transaction may write to two different shards.
func checkOneSide(a, b *discovery.Shard) error {
	if b.Keyspace.IsSource() {
		a, b = b, a
	}
	if !a.Keyspace.IsSource() {
		return nil
	}
	return errcode.New(errcode.WritesBothSides, a.Keyspace.Import.GetWorkflow(), shardName(b))
}

// checkSettings refuses the settings that a shard would refuse, but that the account of an import
// may be allowed. They could keep writes out of the binlog that the import follows.
func checkSettings(sh *discovery.Shard, settings *pool.Settings) error {
	if settings == nil || settings.Restricted == "" || !sh.Keyspace.IsSource() {
		return nil
	}
	return errcode.New(errcode.SourceDenied, "the variable "+settings.Restricted, sh.Keyspace.Import.GetWorkflow())
}

// sourceLoginError explains a refused login. No agent is about to repair it, and the client must
// not take it for its own.
func sourceLoginError(ep *discovery.Endpoint, err error) error {
	isMisconfigured := errors.Is(err, external.ErrSealed) || errors.Is(err, pool.ErrDefaultMode) ||
		errors.Is(err, external.ErrNoAccount)
	if !errno.IsLoginDenied(err) && !isMisconfigured {
		return err
	}
	workflow := strings.TrimPrefix(ep.Keyspace, topo.SourceKeyspace(""))
	return errcode.Wrap(errcode.SourceLoginFailed, errors.New(err.Error()), ep.Addr, workflow)
}

// importIdentity selects the import's own account on its source, as that of an administrator does.
var importIdentity = &pool.Identity{}

// SourceDatabases returns the names of all databases that the account of an import sees on its
// source, which serves db.
func (b *Backend) SourceDatabases(db *discovery.Database) (names []string, _ error) {
	// The LIMIT overrides the server's sql_select_limit.
	const query = "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA LIMIT 18446744073709551615"
	_, rows, err := b.querySourceAs(db, func(string) *pool.Identity { return importIdentity }, query, nil)
	for _, row := range rows {
		names = append(names, row[0].String())
	}
	return names, err
}

// QuerySource runs a query with the gateway's account on the source that serves db. The query must
// not be able to run stored code, and no client may have written it. settings may be nil.
func (b *Backend) QuerySource(
	db *discovery.Database, query string, settings *pool.Settings,
) ([]wire.Column, [][]client.Value, error) {
	return b.querySourceAs(db, gatewayIdentity, query, settings)
}

func (b *Backend) querySourceAs(
	db *discovery.Database, as identify, query string, settings *pool.Settings,
) ([]wire.Column, [][]client.Value, error) {
	sh := db.Shards[0]
	ctx := b.WaitContext()
	c, _, err := b.getBufferedWith(ctx, sh, sh.Primary, pool.Scratch, as, settings, false)
	if err != nil {
		return nil, nil, err
	}
	defer c.Release()
	ctx, cancel := context.WithTimeout(ctx, b.cfg.WaitPrimary+b.cfg.AccountWait)
	defer cancel()
	columns, rows, err := c.QueryAll(ctx, query)
	if err != nil && isConnBroken(err) {
		err = b.ConnectError(sh.Primary, err)
	}
	return columns, rows, err
}
