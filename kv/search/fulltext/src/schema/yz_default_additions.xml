    <field name="gset" type="string" multiValued="true"/>
    <field name="hll" type="long"/>

    <!-- Languages without a stemmer. -->
    <dynamicField name="*_bg" type="text_general" multiValued="true"/>
    <dynamicField name="*_ca" type="text_general" multiValued="true"/>
    <dynamicField name="*_ckb" type="text_general" multiValued="true"/>
    <dynamicField name="*_cz" type="text_general" multiValued="true"/>
    <dynamicField name="*_eu" type="text_general" multiValued="true"/>
    <dynamicField name="*_fa" type="text_general" multiValued="true"/>
    <dynamicField name="*_ga" type="text_general" multiValued="true"/>
    <dynamicField name="*_gl" type="text_general" multiValued="true"/>
    <dynamicField name="*_hi" type="text_general" multiValued="true"/>
    <dynamicField name="*_hy" type="text_general" multiValued="true"/>
    <dynamicField name="*_id" type="text_general" multiValued="true"/>
    <dynamicField name="*_lv" type="text_general" multiValued="true"/>

    <!-- A location is returned, but cannot be searched. -->
    <dynamicField name="*_p" type="string" indexed="false"/>
    <dynamicField name="*_coordinate" type="double" stored="false"/>
