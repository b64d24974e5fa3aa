package recovery_test

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/orch/recovery"
)

// threeTablets returns cloneShard with only the primary and the tablets one and two.
func threeTablets(flavor string) recovery.Shard {
	s := cloneShard(flavor)
	delete(s.Tablets, far)
	delete(s.Tablets, spare)
	return s
}

func TestFailoverDuringClone(t *testing.T) {
	for _, flavor := range []string{"mysql", "mariadb"} {
		s := threeTablets(flavor)
		s.Keyspace = &topov1.Keyspace{}
		rec := s.Tablets[one].Record
		rec.Type, rec.Restore = topov1.TabletType_TABLET_TYPE_RESTORE.Enum(), recovery.NewRestore(s, rec.GetType())
		plan := func(positionOf string, force bool) (recovery.Plan, error) {
			at := s.Tablets[positionOf].Status.Server.Executed
			return recovery.PlanEmergency(s, recovery.Evidence{Stopped: map[string]recovery.ReportedPosition{
				one: {Err: "the server is restarting"}, two: {Received: at, Applied: at},
			}}, "", force)
		}
		if _, err := plan(two, false); err == nil {
			t.Errorf("%s: promoted a replica that lacks what the cloned tablet may have acknowledged", flavor)
		}
		if _, err := plan(two, true); err != nil {
			t.Errorf("%s: forced: %v", flavor, err)
		}
		if p, err := plan(old, false); err != nil || p.New != two || !p.SemiSync {
			t.Errorf("%s: plan %+v, %v; want %s with semi-sync", flavor, p, err, two)
		}
	}
}

func TestCloneDoesNotWaitForDeadReplica(t *testing.T) {
	s := threeTablets("mysql")
	s.Tablets[two] = recovery.Tablet{Record: s.Tablets[two].Record, Unreachable: "no answer"}
	s.Tablets[one].Status.Replication.Receiver = new("No")
	primary := s.Tablets[old].Status
	primary.SemiSync = &tabletv1.SemiSyncStatus{SourceEnabled: new(true)}
	if recovery.CheckOutOfService(s, one) == nil || recovery.CheckDiscardData(s, one) == nil {
		t.Error("a check passed although the primary is not known to lack ACKs")
	}
	primary.SemiSync.Clients = proto.Uint32(0)
	if err := recovery.CheckOutOfService(s, one); err != nil {
		t.Error(err)
	}
	primary.Fenced, primary.WritesSuspended, primary.PrimaryTerm = new(true), new(true), s.Record.Term
	if err := recovery.CheckDiscardData(s, one); err != nil {
		t.Error(err)
	}
}

func TestBusyDonor(t *testing.T) {
	s := threeTablets("mysql")
	s.Tablets[two].Record.Type = topov1.TabletType_TABLET_TYPE_RESTORE.Enum()
	other := &tabletv1.CloneStatus{Donor: new(old), Phase: tabletv1.ClonePhase_CLONE_PHASE_RECEIVING.Enum()}
	s.Tablets[two].Status.Clone = other
	if donor, err := recovery.ChooseDonor(s, one, ""); donor != old || !errors.Is(err, recovery.ErrDonorBusy) {
		t.Errorf("during the other transfer: %s, %v", donor, err)
	}
	other.Phase = tabletv1.ClonePhase_CLONE_PHASE_READY.Enum()
	if donor, err := recovery.ChooseDonor(s, one, ""); donor != old || err != nil {
		t.Errorf("after the other transfer: %s, %v", donor, err)
	}
}
