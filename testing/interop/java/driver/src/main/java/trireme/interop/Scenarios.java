package trireme.interop;

import java.util.LinkedHashMap;
import java.util.Map;

/** The table of contents: every scenario by the name it has on the command line. */
final class Scenarios {
    private Scenarios() {
    }

    static Map<String, Scenario> all() {
        Map<String, Scenario> all = new LinkedHashMap<>();
        SendScenarios.into(all);
        ConsumeScenarios.into(all);
        OrderScenarios.into(all);
        LaterScenarios.into(all);
        TimerScenarios.into(all);
        FeatureScenarios.into(all);
        RebalanceScenarios.into(all);
        AdminScenarios.into(all);
        AdminMessageScenarios.into(all);
        RestartScenarios.into(all);
        HandOverScenarios.into(all);
        MoveScenarios.into(all);
        FailoverScenarios.into(all);
        FailedRequests.into(all);
        SendsDuringKills.into(all);
        MasterScenarios.into(all);
        ToolScenarios.into(all);
        FieldScenarios.into(all);
        TransactionScenarios.into(all);
        UserScenarios.into(all);
        return all;
    }
}
