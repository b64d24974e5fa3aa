package control_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/reconcilev1"
	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/deploy/reconcile/loop"
	"github.com/pelorusdb/pelorus/internal/orch/orchtest"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/clusterversion"
	"github.com/pelorusdb/pelorus/internal/upgrade"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// repeatCase is a call that TestCallsCanBeRepeated interrupts.
type repeatCase struct {
	method, body string
	// setup runs on a cluster with the keyspace shop and its shard "0".
	setup []func(*rig)
	// withoutID is the error code of a completed call that is repeated without a request ID, or 0
	// for success. needsID means that such a call is a new operation.
	withoutID connect.Code
	needsID   bool
	// agentFault, if set, makes an agent fail during one more attempt, and then heals it.
	agentFault func(r *rig, on bool)
}

// coveredElsewhere names the tests of the methods whose fixtures do not fit into a rig.
func coveredElsewhere() map[string]string {
	return map[string]string{
		"ImportTopology": "../topo/rebuild:TestInterruptedImport",
		"ResumeTopology": "../topo/rebuild:TestInterruptedImport", // both publish a plan in the same way
		"RestoreBackup":  ".:TestRepeatedRestore",
		// The agents do the work of these.
		"CreateDatabase":  "../../test/e2e/databases:TestOperations",
		"AdoptDatabase":   "../../test/e2e/databases:TestOperations",
		"DropDatabase":    "../../test/e2e/databases:TestOperations",
		"StartRehearsal":  "../../test/e2e/rehearsal:TestRehearsal",
		"StopRehearsal":   "../../test/e2e/rehearsal:TestRehearsal",
		"CreateImport":    "../../test/e2e/imports:TestImport", // it needs a source
		"SetImportSource": "../../test/e2e/imports:TestReplicaAndFailover",
		"RestoreDropped":  "../../test/e2e/trash:TestTrash",
		"EnableBinlog":    "../../test/e2e/binlog:TestOperating",
		"DisableBinlog":   "../../test/e2e/binlog:TestOperating",
		"PurgeDropped":    "../../test/e2e/trash:TestTrash",
	}
}

func withDeclaredReshard(r *rig) {
	r.check(loop.Store{Topo: r.topo}.Update(r.t.Context(), func(rec *reconcilev1.Record) error {
		rec.Document = new("keyspaces: [{name: shop, shards: 2}]")
		rec.Keyspaces = map[string]*reconcilev1.Keyspace{
			"shop": {Reshard: &reconcilev1.Reshard{Workflow: new("shop.w")}},
		}
		return nil
	}))
}

func repeatCases() []repeatCase {
	const (
		exists, missing, refused = connect.CodeAlreadyExists, connect.CodeNotFound, connect.CodeFailedPrecondition
		move, replica            = `{"id":"shop.w"}`, `{"alias":"zone1-103"}`
		shard                    = `{"keyspace":"shop","name":"0"}`
		txn                      = `{"keyspace":"shop","shard":"0","txn_id":"t1"}`
		report                   = `{"report":{"provider":"db1"}}`
		window                   = `{"duration":"3600s","owner":"ann","reason":"disks"}`
		rule                     = `{"rule":{"name":"r","user":"ann","block":true}}`
		grants                   = `"name":"ann","privileges":["DROP"],"object":"shop.t"`
		migration                = `{"spec":{"keyspace":"shop","sql":"ALTER TABLE t ADD c INT"}}`
		lookup                   = `{\"vindexes\":{\"v\":{\"type\":\"xxhash\"}}}`
	)
	with := func(steps ...func(*rig)) []func(*rig) { return steps }
	after := func(method, body string) func(*rig) { return func(r *rig) { r.must(method, body) } }
	user := after("SetUser", `{"name":"ann","password":""}`)
	other := after("CreateKeyspace", `{"name":"other","shards":["-80","80-"]}`)
	idle := func(kind string) func(*rig) { return func(r *rig) { r.begin(kind, run.FirstOperation) } }
	running := func(r *rig) { r.begin("reshard", blockingOperation) }
	return []repeatCase{
		{method: "CreateKeyspace", body: `{"name":"k","shards":["-80","80-"]}`, withoutID: exists},
		{method: "CreateKeyspace", body: keyspaceWithShards(2*topo.ShardsPerTxn + 1), withoutID: exists},
		{method: "UpdateKeyspace", body: `{"name":"shop","durability":"DURABILITY_NONE"}`},
		{method: "DeleteKeyspace", body: `{"name":"other","recursive":true}`, setup: with(other), withoutID: missing},
		{
			method: "DeleteKeyspace", body: `{"name":"shop","recursive":true,"force":true}`,
			setup: with(withPrimary, withPendingCleanup), withoutID: missing,
		},
		{
			method: "ApplyVSchema", body: `{"keyspace":"shop","json":"` + lookup + `","revision":0,"force":true}`,
			withoutID: connect.CodeAborted,
		},
		{method: "ApplyRoutingRules", body: `{"json":"{}","revision":0}`, withoutID: connect.CodeAborted},
		{
			method: "ApplySchema", setup: with(withPrimary), needsID: true,
			body: `{"keyspace":"shop","shards":["0"],"sql":"CREATE TABLE a (i INT); CREATE TABLE b (i INT)"}`,
			agentFault: func(r *rig, on bool) {
				broken := ""
				if on {
					broken = "CREATE TABLE b (i INT)"
				}
				r.model.Do("zone1-101", func(s *orchtest.Server) { s.BreakSQL(broken) })
			},
		},
		{method: "ApplySpec", body: `{"document":"keyspaces: [{name: shop, shards: 2}]"}`},
		{method: "ApproveCutover", body: `{"keyspace":"shop"}`, setup: with(withDeclaredReshard)},
		{method: "SyncProvider", body: report},
		{
			method: "SetProviderMode", body: `{"provider":"db1","mode":"PROVIDER_MODE_REMOVED"}`,
			setup: with(after("SyncProvider", report)),
		},
		{method: "Verify", body: `{"keyspace":"shop"}`, needsID: true},
		{method: "RebuildIndexes", body: `{"keyspace":"shop","table":"t"}`, needsID: true},

		{method: "CreateShard", body: `{"keyspace":"shop","name":"-80"}`, withoutID: exists},
		{method: "UpdateShard", body: `{"keyspace":"shop","name":"0","serving":false,"force":true}`},
		{
			method: "DeleteShard", body: `{"keyspace":"shop","name":"0","recursive":true}`,
			setup: with(withTablets, withPendingCleanup), withoutID: missing,
		},
		{method: "InitShard", body: shard, setup: with(withTablets)},
		{method: "ReparentPlanned", body: shard, setup: with(withPrimary), needsID: true},
		{method: "ReparentEmergency", body: shard, setup: with(withPrimary), needsID: true},
		{
			method: "RetryTransaction", body: txn, setup: with(withPrimary, withTransaction), withoutID: missing,
			agentFault: failing("zone1-101", "RetryTransaction"),
		},
		{
			method: "DiscardTransaction", body: txn, setup: with(withPrimary, withTransaction), withoutID: missing,
			agentFault: failing("zone1-101", "DiscardTransaction"),
		},

		{method: "SetTabletType", body: `{"alias":"zone1-103","type":"TABLET_TYPE_SPARE"}`, setup: with(withSemiSync)},
		{method: "UpdateTablet", body: `{"alias":"zone1-103","promotion":1}`, setup: with(withTablets)},
		{
			method: "StartTablet", body: replica, setup: with(withTablets),
			agentFault: failing("zone1-103", "StartServer"),
		},
		{method: "StopTablet", body: replica, setup: with(withTablets), agentFault: failing("zone1-103", "StopServer")},
		{method: "DeleteTablet", body: replica, setup: with(withSemiSync), withoutID: missing},
		{method: "CloneTablet", body: replica, setup: with(withPrimary), needsID: true},

		{method: "SetUser", body: `{"name":"ann","password":"","keyspaces":{"names":["shop"]}}`},
		{method: "DeleteUser", body: `{"name":"ann"}`, setup: with(user), withoutID: missing},
		{method: "DeleteUser", body: `{"name":"ann","host":"%"}`, setup: with(user), withoutID: missing},
		{method: "RenameUser", body: `{"name":"ann","new_name":"bob"}`, setup: with(user), withoutID: refused},
		{method: "ChangeGrants", body: "{" + grants + "}", setup: with(user)},
		{
			method: "ChangeGrants", body: `{"revoke":true,` + grants + "}", withoutID: missing,
			setup: with(user, after("ChangeGrants", "{"+grants+"}")),
		},
		{method: "KillConnections", body: `{"user":"ann"}`},
		{method: "SetAuditedTable", body: `{"setting":{"table":"shop.card","reads":true}}`},
		{method: "SetQueryRule", body: rule},
		{method: "DeleteQueryRule", body: `{"name":"r"}`, setup: with(after("SetQueryRule", rule)), withoutID: missing},

		{method: "PauseWorkflow", body: move, setup: with(running)},
		{method: "ResumeWorkflow", body: move, setup: with(running, after("PauseWorkflow", move))},
		{method: "CancelWorkflow", body: move, setup: with(running)},

		{method: "CreateMigration", body: migration, needsID: true},
		{method: "PauseMigration", body: move, setup: with(idle("migration"), withSchemaChange)},
		{method: "ResumeMigration", body: move, setup: with(idle("migration"), withSchemaChange)},
		{method: "CutOverMigration", body: move, setup: with(idle("migration")), needsID: true},
		{method: "RevertMigration", body: move, setup: with(idle("migration")), needsID: true},
		{method: "CompleteMigration", body: move, setup: with(idle("migration")), withoutID: refused},
		{method: "CancelMigration", body: move, setup: with(idle("migration"))},

		{
			method: "AcknowledgeRecovery", body: `{"keyspace":"shop","shard":"0","by":"ann"}`,
			setup: with(withFailedRecovery), withoutID: refused,
		},
		{method: "SetMode", body: `{"observe":true,"by":"ann"}`},
		{method: "StartMaintenance", body: window, needsID: true},
		// The ID of a window follows from that of the request.
		{
			method: "EndMaintenance", body: `{"id":"` + setupWindowID() + `"}`, withoutID: missing,
			setup: with(func(r *rig) { r.check(r.send(r.t.Context(), "StartMaintenance", window, setupCall())) }),
		},

		{
			method: "CreateReshard", body: `{"id":"shop.w","source_shards":["0"],"target_shards":["-80","80-"]}`,
			withoutID: exists,
		},
		{method: "CreateMoveTables", body: `{"id":"other.w","source":"shop"}`, setup: with(other), withoutID: exists},
		{
			method: "CreateMaterialize", body: `{"id":"other.w","source":"shop","query":"SELECT * FROM t","into":"t"}`,
			setup: with(other), withoutID: exists,
		},
		{method: "MoveDatabase", body: `{"name":"other","to_shard":"80-"}`, setup: with(other), needsID: true},
		{
			method: "ApplySuggestion", body: `{"database":"other","statements":[{"sql":"ALTER TABLE t SHARD BY (a)"}]}`,
			needsID: true, setup: with(other, func(r *rig) {
				_, err := r.topo.Txn(r.t.Context(), nil, []topo.Op{clusterversion.Put(upgrade.Own())})
				r.check(err)
			}),
		},
		{method: "PauseReshard", body: move, setup: with(idle("reshard")), needsID: true},
		{method: "ResumeReshard", body: move, setup: with(idle("reshard")), needsID: true},
		{method: "VerifyReshard", body: move, setup: with(idle("reshard")), needsID: true},
		{method: "SwitchTraffic", body: move, setup: with(idle("reshard")), needsID: true},
		{method: "ReverseTraffic", body: move, setup: with(idle("reshard")), needsID: true},
		{method: "CompleteReshard", body: move, setup: with(idle("reshard")), withoutID: refused},
		{method: "CancelReshard", body: move, setup: with(idle("reshard"))},

		{method: "CreateBackup", body: `{"keyspace":"shop"}`, needsID: true},
		{method: "VerifyBackup", body: `{"spec":{"keyspace":"shop"}}`, setup: with(withBackup), needsID: true},
		{method: "PruneBackups", body: `{"spec":{"keyspace":"shop","keep":1}}`, setup: with(withBackup), needsID: true},
		{method: "SetBackupSchedule", body: `{"keyspace":"shop","schedule":{"when":"0 3 * * *"}}`},

		{method: "FinalizeUpgrade", body: `{}`, setup: with(func(r *rig) {
			_, err := r.topo.Txn(r.t.Context(), nil, []topo.Op{clusterversion.Put(upgrade.Own().Oldest())})
			r.check(err)
		})},
	}
}

// keyspaceWithShards returns a request for the keyspace k with n shards.
func keyspaceWithShards(n int) string {
	var names []string
	for i, start := 1, ""; i <= n; i++ {
		end := ""
		if i < n {
			end = fmt.Sprintf("%04x", i*0x10000/n|1)
		}
		names = append(names, `"`+start+"-"+end+`"`)
		start = end
	}
	return `{"name":"k","shards":[` + strings.Join(names, ",") + "]}"
}

func withTablets(r *rig) {
	r.model = orchtest.New(r.t, r.topo, "shop", "0", "zone1-101", "zone1-102", "zone1-103")
}

func withPrimary(r *rig) {
	withTablets(r)
	r.model.SetPrimary("zone1-101", 1)
	r.model.Do("zone1-101", (*orchtest.Server).Write)
	r.check(r.topo.UpdateShard(r.t.Context(), "shop", "0", func(s *topov1.Shard) error {
		s.Primary, s.Term = new("zone1-101"), new(uint64(1))
		return nil
	}))
}

// withSemiSync is withPrimary for a shard that may lose one of its two replicas.
func withSemiSync(r *rig) {
	withPrimary(r)
	r.check(r.topo.UpdateKeyspace(r.t.Context(), "shop", func(k *topov1.Keyspace) error {
		k.Durability = topov1.Durability_DURABILITY_SEMI_SYNC.Enum()
		return nil
	}))
}

func withTransaction(r *rig) {
	r.model.Do("zone1-101", func(s *orchtest.Server) { s.Transactions = []string{"t1"} })
}

func withPendingCleanup(r *rig) {
	_, err := r.topo.PutMovement(r.t.Context(), &reshardv1.Movement{
		Workflow: new("shop.old"), State: reshardv1.MovementState_MOVEMENT_STATE_CLEANUP_PENDING.Enum(),
		PendingCleanups: []*reshardv1.PendingCleanup{{Keyspace: new("shop"), Shard: new("0")}},
	}, 0)
	r.check(err)
}

func withSchemaChange(r *rig) {
	r.check(r.topo.CreateSchemaChange(r.t.Context(), &migrationv1.SchemaChange{Workflow: new("shop.w")}))
}

func withFailedRecovery(r *rig) {
	spec, err := anypb.New(&orchv1.RecoverySpec{Keyspace: new("shop"), Shard: new("0")})
	r.check(err)
	w, err := workflow.Declined(workflow.Plan{ID: "shop.r", Kind: "emergency_reparent", Spec: spec}, 1, time.Now())
	r.check(err)
	w.State = workflowv1.State_STATE_FAILED.Enum()
	r.check(r.topo.AddFinishedWorkflow(r.t.Context(), w))
}

func withBackup(r *rig) {
	r.check(r.repo.Init(r.t.Context()))
	archive := backup.Archive{Repo: r.repo, Cluster: rigCluster}
	r.check(archive.Publish(r.t.Context(), &backupv1.Manifest{Id: new("shop.backup-1"), Keyspace: new("shop")}))
	// A prune finds the keyspaces by their logs.
	logs := filepath.Join(r.storage, rigCluster, "logs", "shop")
	r.check(os.MkdirAll(logs, 0o700))
	r.check(os.WriteFile(filepath.Join(logs, "segment"), nil, 0o600))
}

func failing(alias, call string) func(*rig, bool) {
	return func(r *rig, on bool) {
		var err error
		if on {
			err = connect.NewError(connect.CodeUnavailable, errors.New("injected"))
		}
		r.model.Do(alias, func(s *orchtest.Server) { s.Fail(call, err) })
	}
}
