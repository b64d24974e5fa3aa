package testenv

import "testing"

func TestTierIncludesLowerTiers(t *testing.T) {
	for name, highest := range map[string]Tier{"": Gate, "unit": Unit, "gate": Gate, "full": Full, "long": Long} {
		t.Setenv("PELORUS_TIER", name)
		for tier := range Long + 1 {
			if got := AtLeast(tier); got != (tier <= highest) {
				t.Errorf("PELORUS_TIER=%q: AtLeast(%s) = %v", name, tierNames[tier], got)
			}
		}
	}
}

func TestRandDependsOnSeedNameAndLabels(t *testing.T) {
	t.Setenv("PELORUS_SEED", "7")
	first := Rand(t, 0).Uint64()
	if Rand(t, 0).Uint64() != first {
		t.Error("the same seed, name and label gave a different value")
	}
	if Rand(t, 1).Uint64() == first {
		t.Error("the label has no effect")
	}
	t.Run("other name", func(t *testing.T) {
		if Rand(t, 0).Uint64() == first {
			t.Error("the test name has no effect")
		}
	})
	t.Setenv("PELORUS_SEED", "8")
	if Rand(t, 0).Uint64() == first {
		t.Error("the seed has no effect")
	}
}

func TestInvalidSettingPanics(t *testing.T) {
	for variable, read := range map[string]func(){
		"PELORUS_TIER": func() { AtLeast(Unit) },
		"PELORUS_SEED": func() { Seed() },
	} {
		t.Run(variable, func(t *testing.T) {
			t.Setenv(variable, "ful")
			defer func() {
				if recover() == nil {
					t.Error("an invalid value was accepted")
				}
			}()
			read()
		})
	}
}
