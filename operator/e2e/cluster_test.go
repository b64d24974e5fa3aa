package e2e

import (
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
	"github.com/pelorusdb/pelorus/operator/internal/tablets"
	"github.com/pelorusdb/pelorus/test/harness/workload"
)

// What clients may see during a stage.
var (
	noError  = regexp.MustCompile(`^$`)
	anyError = regexp.MustCompile(``)
	// The workload keeps its connections, so it notices when a gateway closes one between
	// statements.
	closedConnection = regexp.MustCompile(`Error 1053|invalid connection|bad connection`)

	operatorPods = client.MatchingLabels{"app.kubernetes.io/name": "pelorus-operator"}
)

func TestMariaDB(t *testing.T) { testCluster(t, "mariadb", "10.11", "11.8") }
func TestMySQL(t *testing.T)   { testCluster(t, "mysql", "8.0", "8.4") }

// shop is the cluster of the guide.
type shop struct {
	*namespace
	cluster manifest.Cluster
	db      *sql.DB
	load    *workload.Workload
}

func testCluster(t *testing.T, flavor, series, nextSeries string) {
	s := &shop{namespace: newNamespace(t, flavor)}
	claim, cluster := s.guideObjects(t, flavor, series)
	s.cluster = cluster
	if !t.Run("install", func(t *testing.T) { s.install(t, claim) }) {
		return
	}
	s.startLoad(t)

	s.stage(t, "invalid specs", noError, s.applyInvalidSpecs)
	s.stage(t, "evict the primary", noError, s.evictPrimary)
	s.stage(t, "lose volumes without the operator", anyError, s.loseVolumes)
	s.stage(t, "drain a gateway", closedConnection, s.drainGateway)
	s.stage(t, "replace a certificate", noError, s.replaceCertificate)
	s.stage(t, "missing image", noError, s.tryMissingImage)
	s.stage(t, "upgrade", closedConnection, func(t *testing.T) {
		s.upgrade(t, image(t, flavor, nextSeries), nextSeries)
	})
	s.stage(t, "revert a reshard", noError, s.revertReshard)
	s.stage(t, "complete a reshard", noError, s.completeReshard)
	s.stage(t, "restore", noError, s.restore)
	s.stage(t, "recreate the resource", anyError, s.recreate)
}

// stage runs act under load, and checks that no acknowledged write is lost.
func (s *shop) stage(t *testing.T, name string, tolerated *regexp.Regexp, act func(*testing.T)) {
	isStuck := false
	t.Run(name, func(t *testing.T) {
		isStuck = true
		s.awaitReason(t, "Converged")
		must(t, s.load.WaitProgress(10, waitTimeout))
		began, failovers := time.Now(), len(s.failovers(t))
		act(t)
		s.awaitReason(t, "Converged")
		must(t, s.load.WaitProgress(10, waitTimeout))
		s.checkRows(t, s.db)
		isStuck = false
		stats := s.load.StatsSince(began)
		problems := slices.Concat(stats.Errors, stats.UnknownErrors)
		t.Logf("%d writes, longest pause %v, errors %q", stats.Acknowledged, stats.Gap, problems)
		must(t, unless(len(stats.Stale) == 0, "stale reads: %q", stats.Stale))
		must(t, unless(len(slices.DeleteFunc(problems, tolerated.MatchString)) == 0, "clients saw errors"))
		must(t, unless(tolerated == anyError || len(s.failovers(t)) == failovers, "planned work caused a failover"))
	})
	if isStuck {
		t.FailNow()
	}
}

// create installs the operator, and creates the cluster with one shard.
func (s *shop) create(t *testing.T, claim client.Object) {
	run(t, "helm", "install", "pelorus", "../chart", "--namespace", s.name, "--set", "image="+s.cluster.Spec.Image)
	s.cluster.Spec.Keyspaces[0].Shards = 1
	s.cluster.Spec.Cutover = "approval"
	s.cluster.Spec.RetireAfter = "10s"
	must(t, s.Create(t.Context(), claim))
	await(t, func() error { return s.Create(t.Context(), s.cluster.PelorusCluster) })
}

// install creates the cluster on one node.
func (s *shop) install(t *testing.T, claim client.Object) {
	s.create(t, claim)
	s.awaitNote(t, "anti-affinity")
	s.edit(t, `{"antiAffinity": "preferred"}`)
	// The scheduler would take five minutes to notice that the first member's rule is gone.
	s.awaitNote(t, "existing pods anti-affinity")
	for _, filter := range []string{"spec.nodeName=node1", "spec.nodeName="} {
		s.kubectl(t, "delete", "pods", "-l", manifest.RoleLabel+"=topo", "--field-selector", filter)
	}
	s.awaitReason(t, "Converged")
}

func (s *shop) startLoad(t *testing.T) {
	s.db = s.open(t, s.cluster.ServiceHost("gateway")+":3306", "commerce")
	await(t, s.db.Ping)
	// With -keep, an earlier run has created the table.
	_, err := s.db.Exec(strings.Replace(workload.DDL, "TABLE", "TABLE IF NOT EXISTS", 1) + " SHARD BY (id)")
	must(t, err)
	s.load = workload.StartAtRate(t, s.db, 2, 20)
}

func (s *shop) applyInvalidSpecs(t *testing.T) {
	for _, change := range []string{
		`{"flavor": "` + map[string]string{"mysql": "mariadb", "mariadb": "mysql"}[s.cluster.Spec.Flavor] + `"}`,
		`{"keyspaces": [{"name": "commerce"}]}`,
		`{"cells": [{"name": "zone1", "zone": "zone-b"}]}`,
		`{"backups": {"url": "s3://second"}}`,
	} {
		if err := s.tryEdit(t, change); !apierrors.IsInvalid(err) {
			t.Errorf("%s: %v", change, err)
		}
	}
	// The operator rejects the first, and the control nodes reject the downgrade.
	before, valid := s.podIDs(t, certs.ProcessRoles()...), s.resource(t).Spec
	for _, change := range []string{`"serverOptions": ["[client]"]`, `"serverOptions": null, "serverVersion": "5.7"`} {
		s.edit(t, `{"image": "pelorus:missing", "gateways": 1, `+change+`}`)
		s.awaitReason(t, "Rejected")
	}
	s.edit(t, fmt.Sprintf(`{"image": %q, "gateways": 2, "serverVersion": %q}`, valid.Image, valid.ServerVersion))
	s.awaitReason(t, "Converged")
	must(t, unless(slices.Equal(before, s.podIDs(t, certs.ProcessRoles()...)), "a rejected spec replaced pods"))
	events := s.kubectl(t, "events", "--for", "peloruscluster/shop")
	must(t, unless(strings.Contains(events, "Rejected") && strings.Contains(events, "zone1-101"), "events: %s", events))
}

// evictPrimary deletes the primary's pod in the way that a drain does.
func (s *shop) evictPrimary(t *testing.T) {
	evict := func(pod *corev1.Pod) error {
		return s.SubResource("eviction").Create(t.Context(), pod, &policyv1.Eviction{})
	}
	primary := s.primary(t)
	replicas := slices.DeleteFunc(s.pods(t, s.cluster.Selector(certs.Tablet)), func(pod corev1.Pod) bool {
		return pod.Name == primary.Name
	})
	// The cordon keeps the evicted pod from returning before the second eviction is tried.
	s.kubectl(t, "cordon", "node1")
	await(t, func() error { return evict(primary) })
	err := evict(&replicas[0])
	s.kubectl(t, "uncordon", "node1")
	must(t, unless(apierrors.IsTooManyRequests(err), "a second eviction in the shard: %v", err))
	s.awaitSuccessor(t, primary)
	must(t, unless(s.primary(t).Name != primary.Name, "the primary has kept its role"))
}

func (s *shop) loseVolumes(t *testing.T) {
	s.kubectl(t, "scale", "deployment/pelorus-operator", "--replicas=0")
	await(t, func() error { return unless(len(s.pods(t, operatorPods)) == 0, "the operator runs") })
	for _, pod := range []*corev1.Pod{s.primary(t), s.pod(t, "shop-topo-0")} {
		var before, after corev1.PersistentVolumeClaim
		must(t, s.Get(t.Context(), s.key("data-"+pod.Name), &before))
		must(t, s.Delete(t.Context(), &before))
		kill(t, pod)
		must(t, s.Delete(t.Context(), pod, client.GracePeriodSeconds(1)))
		s.awaitSuccessor(t, pod)
		must(t, s.Get(t.Context(), s.key(before.Name), &after))
		must(t, unless(after.Spec.VolumeName != before.Spec.VolumeName, "%s has its old volume", pod.Name))
		must(t, s.load.WaitProgress(10, waitTimeout))
	}
	s.kubectl(t, "scale", "deployment/pelorus-operator", "--replicas=1")
}

// drainGateway keeps a statement blocked until its gateway has stopped accepting connections.
func (s *shop) drainGateway(t *testing.T) {
	direct := func(pod string) *sql.DB { return s.open(t, s.cluster.PodHost(certs.Gateway, pod)+":15306", "commerce") }
	pod := s.pod(t, "shop-gateway-zone1-0")
	leaving, staying := direct(pod.Name), direct("shop-gateway-zone1-1")
	var id uint64
	must(t, staying.QueryRow("SELECT MIN(id) FROM workload").Scan(&id))
	update := fmt.Sprint("UPDATE workload SET written_at = written_at + 1 WHERE id = ", id)
	blocker, err := staying.Begin()
	must(t, err)
	_, err = blocker.Exec(update)
	must(t, err)
	conn, err := leaving.Conn(t.Context())
	must(t, err)
	_, err = conn.ExecContext(t.Context(), "SET innodb_lock_wait_timeout = 1200")
	must(t, err)
	result := make(chan error, 1)
	go func() {
		_, err := conn.ExecContext(t.Context(), update)
		result <- err
	}()
	must(t, s.Delete(t.Context(), pod))
	leaving.SetMaxIdleConns(0) // each ping needs a new connection
	await(t, func() error { return unless(leaving.Ping() != nil, "the gateway accepts connections") })
	must(t, blocker.Rollback())
	must(t, <-result)
	s.awaitSuccessor(t, pod)
}

func (s *shop) replaceCertificate(t *testing.T) {
	pod := s.primary(t)
	serial := func() string {
		conn, err := tls.Dial("tcp", s.cluster.PodHost(certs.Tablet, pod.Name)+":15100", s.tls(t))
		must(t, err)
		defer conn.Close()
		return conn.ConnectionState().PeerCertificates[0].SerialNumber.String()
	}
	old := serial()
	s.kubectl(t, "delete", "secret", strings.TrimSuffix(pod.Name, "-0"))
	await(t, func() error { return unless(serial() != old, "the agent has its old certificate") })
}

func (s *shop) tryMissingImage(t *testing.T) {
	others := []certs.Role{certs.Control, certs.Gateway, certs.Tablet}
	before, working := s.podIDs(t, others...), s.resource(t).Spec.Image
	s.edit(t, `{"image": "pelorus:missing"}`)
	s.awaitNote(t, "pelorus:missing")
	s.edit(t, fmt.Sprintf(`{"image": %q}`, working))
	s.awaitReason(t, "Converged")
	must(t, unless(slices.Equal(before, s.podIDs(t, others...)), "the rollout went beyond etcd"))
}

func (s *shop) upgrade(t *testing.T, image, series string) {
	s.edit(t, fmt.Sprintf(`{"image": %q, "serverVersion": %q}`, image, series))
	s.awaitReason(t, "Converged")
	for _, pod := range s.pods(t, client.MatchingLabels{manifest.ClusterLabel: "shop"}) {
		must(t, unless(pod.Spec.Containers[0].Image == image, "%s has the old image", pod.Name))
	}
}

func (s *shop) revertReshard(t *testing.T) {
	before := s.podIDs(t, certs.Tablet)
	s.edit(t, `{"keyspaces": [{"name": "commerce", "shards": 2}]}`)
	s.awaitReason(t, "AwaitingApproval")
	s.edit(t, `{"keyspaces": [{"name": "commerce", "shards": 1}]}`)
	s.awaitVolumes(t, 3)
	must(t, unless(slices.Equal(before, s.podIDs(t, certs.Tablet)), "the serving tablets were replaced"))
}

func (s *shop) completeReshard(t *testing.T) {
	s.edit(t, `{"keyspaces": [{"name": "commerce", "shards": 2}]}`)
	await(t, func() error { return unless(len(s.podIDs(t, certs.Tablet)) > 3, "there is no new tablet") })
	kill(t, &s.pods(t, operatorPods)[0])
	s.awaitReason(t, "AwaitingApproval")
	s.kubectl(t, "annotate", "pelorus/shop", v1alpha1.ApproveCutover+"=commerce")
	s.awaitReason(t, "Converged")
	s.awaitVolumes(t, 6)
	must(t, unless(s.resource(t).Annotations[v1alpha1.ApproveCutover] == "", "the approval would apply again"))
}

// restore relies on the backup that the reconciler has taken by itself.
func (s *shop) restore(t *testing.T) {
	defer s.load.Pause()()
	point := time.Now().UTC().Add(time.Second).Format(time.RFC3339)
	await(t, func() error {
		out := s.kubectl(t, "exec", "shop-control-0", "--", "sh", "-c",
			"pelorus backup restore commerce --into copy --dry-run --to-time "+point+" 2>&1; echo status $?")
		return unless(strings.HasSuffix(out, "status 0\n"), "%s", out)
	})
	s.edit(t, `{"keyspaces": [{"name": "commerce", "shards": 2},
		{"name": "copy", "shards": 2, "replicas": 0, "restore": {"keyspace": "commerce", "toTime": "`+point+`"}}]}`)
	s.awaitReason(t, "Converged")
	s.checkRows(t, s.open(t, s.cluster.ServiceHost("gateway")+":3306", "copy"))

	s.edit(t, `{"keyspaces": [{"name": "commerce", "shards": 2}]}`)
	s.awaitNote(t, "copy")
	s.checkRows(t, s.open(t, s.cluster.ServiceHost("gateway")+":3306", "copy"))
	s.kubectl(t, "annotate", "pelorus/shop", v1alpha1.DeleteKeyspaces+"=copy")
	s.awaitVolumes(t, 6)
}

func (s *shop) recreate(t *testing.T) {
	defer s.load.Pause()()
	resource := s.resource(t)
	s.kubectl(t, "delete", "pelorus/shop")
	await(t, func() error {
		left := len(s.podIDs(t, certs.ProcessRoles()...))
		return unless(left == 0, "%d pods are left", left)
	})
	resource.ResourceVersion = ""
	resource.UID = ""
	must(t, s.Create(t.Context(), resource))
	s.awaitReason(t, "Converged")
}

func (s *shop) resource(t *testing.T) *v1alpha1.PelorusCluster {
	resource := new(v1alpha1.PelorusCluster)
	must(t, s.Get(t.Context(), s.key("shop"), resource))
	return resource
}

// tryEdit merges JSON into the resource's spec.
func (s *shop) tryEdit(t *testing.T, change string) error {
	return s.Patch(t.Context(), s.resource(t), client.RawPatch(types.MergePatchType, []byte(`{"spec": `+change+`}`)))
}

func (s *shop) edit(t *testing.T, change string) {
	t.Helper()
	must(t, s.tryEdit(t, change))
}

// awaitStatus waits until the status describes the current spec and is as wanted.
func (s *shop) awaitStatus(t *testing.T, isWanted func(reason, notes string) bool) {
	t.Helper()
	await(t, func() error {
		resource := s.resource(t)
		ready := meta.FindStatusCondition(resource.Status.Conditions, v1alpha1.Ready)
		if ready == nil || ready.ObservedGeneration != resource.Generation {
			return fmt.Errorf("the operator has not seen generation %d", resource.Generation)
		}
		notes := strings.Join(resource.Status.Notes, "\n")
		return unless(isWanted(ready.Reason, notes), "%s: %s", ready.Reason, ready.Message)
	})
}

func (s *shop) awaitReason(t *testing.T, want string) {
	t.Helper()
	s.awaitStatus(t, func(reason, _ string) bool { return reason == want })
}

func (s *shop) awaitNote(t *testing.T, part string) {
	t.Helper()
	s.awaitStatus(t, func(_, notes string) bool { return strings.Contains(notes, part) })
}

func (s *shop) awaitSuccessor(t *testing.T, old *corev1.Pod) {
	t.Helper()
	await(t, func() error {
		pod := s.pod(t, old.Name)
		return unless(pod.UID != old.UID && tablets.IsReady(pod), "%s is not back %s", old.Name, tablets.Problem(pod))
	})
}

func (s *shop) awaitVolumes(t *testing.T, want int) {
	t.Helper()
	await(t, func() error {
		var claims corev1.PersistentVolumeClaimList
		must(t, s.List(t.Context(), &claims, client.InNamespace(s.name), client.HasLabels{manifest.TabletLabel}))
		return unless(len(claims.Items) == want, "%d tablets have volumes", len(claims.Items))
	})
}

func (s *shop) podIDs(t *testing.T, roles ...certs.Role) (ids []types.UID) {
	for _, role := range roles {
		for _, pod := range s.pods(t, s.cluster.Selector(role)) {
			ids = append(ids, pod.UID)
		}
	}
	return ids
}

func (s *shop) pelorus(t *testing.T, result any, command string) {
	t.Helper()
	pods := s.pods(t, s.cluster.Selector(certs.Control))
	ready := slices.IndexFunc(pods, func(pod corev1.Pod) bool { return tablets.IsReady(&pod) })
	must(t, unless(ready >= 0, "no control node is ready"))
	out := s.kubectl(t, strings.Fields("exec "+pods[ready].Name+" -- pelorus "+command+" --json")...)
	must(t, json.Unmarshal([]byte(out), result))
}

// primary returns the pod of the first shard's primary.
func (s *shop) primary(t *testing.T) *corev1.Pod {
	var list struct{ Shards []struct{ Primary string } }
	s.pelorus(t, &list, "shard list")
	return s.pod(t, s.cluster.TabletPod(list.Shards[0].Primary))
}

// failovers returns the states of all failovers, including those that were declined.
func (s *shop) failovers(t *testing.T) (states []string) {
	var list struct {
		Recoveries []struct{ Action, State string }
	}
	s.pelorus(t, &list, "orchestrator recovery list")
	for _, recovery := range list.Recoveries {
		if recovery.Action == "emergency_reparent" {
			states = append(states, recovery.State)
		}
	}
	return states
}

func (s *shop) admin(t *testing.T) map[string][]byte {
	var secret corev1.Secret
	must(t, s.Get(t.Context(), s.key("shop-admin"), &secret))
	return secret.Data
}

func (s *shop) tls(t *testing.T) *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(s.admin(t)["ca.pem"])
	return &tls.Config{RootCAs: roots}
}

func (s *shop) open(t *testing.T, address, database string) *sql.DB {
	admin := s.admin(t)
	config, err := mysql.ParseDSN(fmt.Sprintf("%s:%s@tcp(%s)/%s?interpolateParams=true&timeout=30s",
		admin["username"], admin["password"], address, database))
	must(t, err)
	config.TLS = s.tls(t)
	config.Logger = &mysql.NopLogger{}
	connector, err := mysql.NewConnector(config)
	must(t, err)
	db := sql.OpenDB(connector)
	t.Cleanup(func() { db.Close() })
	return db
}

func (s *shop) checkRows(t *testing.T, db *sql.DB) {
	t.Helper()
	var result workload.CheckResult
	await(t, func() (err error) {
		result, err = s.load.Check(t.Context(), db)
		return err
	})
	isIntact := len(result.Lost) == 0 && len(result.Unexpected) == 0
	must(t, unless(isIntact && result.Checked > 0, "the rows differ from the history: %+v", result))
}
